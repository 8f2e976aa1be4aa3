// One member of an etcd cluster for benches/store_vs_etcd, which describes the arguments and the commands.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
)

func main() {
	dir, own, addresses := os.Args[1], os.Args[2], os.Args[3:]
	peer := []url.URL{{Scheme: "https", Host: own}}
	var members []string
	for _, address := range addresses {
		members = append(members, address+"=https://"+address)
	}
	config := embed.NewConfig()
	config.Dir, config.Name, config.InitialCluster = dir, own, strings.Join(members, ",")
	config.ListenPeerUrls, config.AdvertisePeerUrls, config.PeerAutoTLS = peer, peer, true
	config.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	config.LogLevel = "fatal"
	etcd, err := embed.StartEtcd(config)
	if err != nil {
		log.Fatal(err)
	}
	<-etcd.Server.ReadyNotify()
	fmt.Println("ready")
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		var clients, milliseconds, size int
		if _, err := fmt.Sscan(commands.Text(), &clients, &milliseconds, &size); err != nil {
			log.Fatal(err)
		}
		if etcd.Server.Leader() != etcd.Server.MemberID() {
			clients = 0
		}
		times := write(etcd.Server, clients, time.Duration(milliseconds)*time.Millisecond, make([]byte, size))
		var p99 time.Duration
		if len(times) > 0 {
			slices.Sort(times)
			p99 = times[len(times)*99/100]
		}
		fmt.Println(len(times), p99.Microseconds())
	}
}

// write lets each client replace its own key until the time has passed, and returns the time of each write.
func write(server *etcdserver.EtcdServer, clients int, period time.Duration, value []byte) []time.Duration {
	times := make([][]time.Duration, clients)
	var running sync.WaitGroup
	end := time.Now().Add(period)
	for client := range clients {
		running.Go(func() {
			key := fmt.Appendf(nil, "/registry/configmaps/default/client-%d", client)
			for began := time.Now(); began.Before(end); began = time.Now() {
				if _, err := server.Put(context.Background(), &etcdserverpb.PutRequest{Key: key, Value: value}); err != nil {
					log.Fatal(err)
				}
				times[client] = append(times[client], time.Since(began))
			}
		})
	}
	running.Wait()
	return slices.Concat(times...)
}
