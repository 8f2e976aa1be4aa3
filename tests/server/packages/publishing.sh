#!/bin/sh
# Plays the way of a release from the downloads to `kontiki upgrade apply`: publishing.sh KONTIKI. It runs in the repository.
# /bin/true stands for each program, files for their URLs, and scripts for gh and skopeo.
set -eu
. .ci/lib
. tests/server/packages/outcomes.sh
kontiki=$1
sh .ci/deps package
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
release=$work/release processor=$(dpkg --print-architecture)
# The tools stay on the search path.
export KONTIKI_CACHE="$work/cache"

# source_of NAME FILE: adds a row to the table.
source_of() { printf '%s\t%s\t%s\tfile://%s\n' "$1" "$processor" "$(sha256sum <"$work/$2" | cut -c-64)" "$work/$2" >>"$work/table"; }
package() { ./x package --fast --binary /bin/true --output "$release" --programs "$work/$1"; }

for name in containerd-static runc cni-plugins crictl kubectl; do
    for each in amd64 arm64; do
        [ "$(grep -Ec "	$each	[0-9a-f]{64}	https://[^	]*/$name([-.].*)?\$" packaging/programs.tsv)" = 1 ]
    done
done

mkdir "$work/bin"
for name in containerd containerd-shim-runc-v2 ctr bridge host-local loopback portmap crictl; do cp /bin/true "$work/bin/$name"; done
tar -C "$work" -czf "$work/all.tar.gz" bin
cp /bin/true "$work/single"
source_of all all.tar.gz
source_of runc single
source_of kubectl single

sed 's/\t[0-9a-f]\{64\}\t/\tunknown\t/' "$work/table" >"$work/without-sums"
ends 2 'has no checksum of all' package without-sums
sed 's/all.tar.gz$/missing.tar.gz/' "$work/table" >"$work/missing"
ends 9 '--no-runtime' package missing
sed 's/all.tar.gz$/single/' "$work/table" >"$work/replaced"
ends 10 'has the checksum' package replaced
[ -z "$(ls "$work/cache/downloads")" ] && [ ! -e "$release" ] || exit 1

# The second download comes from the cache, whose damaged file is replaced.
sh packaging/download "$work/table" "$processor" "$work/first" 2>/dev/null
rm "$work/all.tar.gz"
echo >>"$work/cache/downloads/$(sha256sum </bin/true | cut -c-64)"
ends 0 .tar.gz package table
for file in runtime/bin/containerd runtime/bin/runc runtime/bin/kubectl runtime/bin/crictl runtime/cni/portmap; do
    tar -xzOf "$release"/*.tar.gz --wildcards "*/$file" | cmp - /bin/true
done
[ "$(dpkg-deb --contents "$release"/*.deb | grep -c /opt/)" = 0 ]
dpkg-deb --field "$release"/*.deb Recommends | grep -q containerd

# A release that is accepted fails at the next step, for which there is no cluster.
upgrade() { "$kontiki" upgrade apply "$release" --kubeconfig "$work/no-cluster" "$@"; }
accepted() { ends 2 no-cluster upgrade "$@"; }
new_key "$work/own"
new_key "$work/other"
new_key "$work/longer" P-384
accepted
ends 10 'cannot get the signature' upgrade --public-key "$work/own.pub"
ends 2 'is not a private key' ./x sign "$work/own.pub" "$release"
ends 2 'is not a private key' ./x sign "$work/longer.key" "$release"
ends 0 SHA256SUMS.sig ./x sign "$work/other.key" "$release"
ends 10 'wrong signature' upgrade --public-key "$work/own.pub"
ends 2 'no public key in PEM' upgrade --public-key "$work/own.key"
ends 2 'curve P-256' upgrade --public-key "$work/longer.pub"

# Each command of the workflows is one of ./x. The one that publishes runs as it is written.
[ "$(sed -n 's/^ *\(- \)\{0,1\}run: //p' .github/workflows/* | grep -vc '^\./x [^;&|]*$')" = 0 ]
printf '#!/bin/sh\nprintf "%%s\\n" "$@"\n' >"$work/bin/gh"
chmod +x "$work/bin/gh"
mkdir -p "$work/checkout/target"
cp -R x .ci packaging "$work/checkout/"
ln -s "$release" "$work/checkout/target/package"
publish() (
    step=$(sed -n 's/^ *- run: \(.*publish.*\)/\1/p' .github/workflows/release.yaml)
    cd "$work/checkout"
    unset CARGO_TARGET_DIR
    PATH=$work/bin:$PATH GITHUB_REF_NAME=$1 KONTIKI_SIGNING_KEY=$(cat "$work/own.key") sh -c "$step"
)
version=$(dpkg-deb --field "$release"/*.deb Version | tr '~' -)
echo '## Unreleased' >"$work/checkout/CHANGELOG.md"
ends 2 'the tag is v0.0.1' publish v0.0.1
ends 6 "no section for $version" publish "v$version"
printf '## %s (today)\nNotes\n' "$version" >>"$work/checkout/CHANGELOG.md"
[ "$(publish "v$version" | sed -n 's|^target/package/||p' | sort)" = "$(find "$release" -type f -printf '%f\n' | sort)" ]

accepted --public-key "$work/own.pub"
cp "$work/own.pub" "$release/publisher.pub"
of_manual=$(grep '^openssl dgst' docs/start/install.md)
ends 0 'install.sh: OK' env --chdir "$release" sh -c "$of_manual"
echo >>"$release/SHA256SUMS"
ends 10 'wrong signature' upgrade --public-key "$work/own.pub"
accepted

# A pre-release has all its files, under names that GitHub keeps. The copy of the repository has no crates to list.
cp -R --parents Cargo.lock examples/images "$work/checkout/"
printf '[workspace.package]\nversion = "9.0.0-rc.1"\n' >"$work/checkout/Cargo.toml"
printf '## 9.0.0-rc.1\nNotes\n' >"$work/checkout/CHANGELOG.md"
cp /bin/true "$work/bin/cargo"
rm "${release:?}"/*
CARGO_HOME=$work "$work/checkout/x" package --fast --no-runtime --binary /bin/true --output "$release"
[ "$(dpkg-deb --field "$release/kontiki_9.0.0-rc.1_$processor.deb" Version)" = 9.0.0~rc.1 ]
[ "$(grep -Ec '  kontiki.9\.0\.0-rc\.1.*\.(deb|rpm)$' "$release/SHA256SUMS")" = 2 ]

# The image for upgrades has a release that verifies, with the archive and both packages.
mkdir "$work/upgrade"
tar -C "$work/upgrade" -xf "$release"/*.upgrade.oci.tar
for blob in "$work"/upgrade/blobs/sha256/*; do tar -C "$work/upgrade" -xzf "$blob" 2>/dev/null || true; done
[ "$(cd "$work/upgrade/release" && sha256sum --check --strict SHA256SUMS | grep -Ec '\.(tar\.gz|deb|rpm): OK$')" = 3 ]
[ -x "$work/upgrade/usr/bin/kontiki" ]

# Each image is pushed once, for all processors.
python3 examples/images/mkimage.py "$release/kontiki-9.0.0-rc.1-other64.oci.tar" kontiki packaging/action --architecture other64
(cd "$release" && sha256sum -- *other64* >>SHA256SUMS)
cat >"$work/bin/skopeo" <<'END'
#!/bin/sh
[ "$1" != login ] || exec grep -qx secret
for word in "$@"; do case $word in oci:*) layout=${word#oci:} ;; esac; done
index=$(grep -oE '[0-9a-f]{64}' "$layout/index.json")
echo "$word" $(grep -oE '"[a-z]+64"' "$layout/blobs/sha256/$index" | tr -d '"')
END
chmod +x "$work/bin/skopeo"
(export KONTIKI_REGISTRY=registry.invalid/Owner GITHUB_ACTOR=owner GH_TOKEN=secret && publish v9.0.0-rc.1) >"$work/published"
grep -qx -e --prerelease "$work/published"
[ "$(grep ^docker: "$work/published")" = "docker://registry.invalid/owner/kontiki:9.0.0-rc.1 $processor other64
docker://registry.invalid/owner/kontiki-dev:9.0.0-rc.1 $processor
docker://registry.invalid/owner/kontiki-upgrade:9.0.0-rc.1 $processor" ]
