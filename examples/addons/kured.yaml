# A patch for the DaemonSet of kured; see docs/operate/maintenance.md.
#
# kured does not know about the quorum. With this check, a server reboots only while all servers and witnesses answer and follow
# the leader. The check runs among the files of the host, and needs its network to reach the server.
spec:
  template:
    spec:
      containers:
        - name: kured
          env:
            - name: KURED_REBOOT_SENTINEL_COMMAND
              value: |
                sh -c '
                test -e /var/run/reboot-required || exit 1
                if grep -q "^ExecStart=.*kontiki agent" /etc/systemd/system/kontiki.service; then exit 0; fi
                servers=$(nsenter --target 1 --net kontiki member list) || exit 1
                if echo "$servers" | grep -E " (unreachable|unknown|reachable,) "; then exit 1; fi
                '
