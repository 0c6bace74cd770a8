package guestnet

import (
	"context"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/wait"
)

// This file finds the servers that the nodes depend on. They may trust a node's address, which guests share through
// NAT, so guests must not reach them.

const (
	cephKey = model.ConfigPrefix + daemons.Conf
	// resolveInterval is how soon a changed address of a server is noticed.
	resolveInterval = time.Minute
	resolveTimeout  = 5 * time.Second
)

func affectsServers(_ storecache.Snapshot, key string) bool {
	return slices.Contains([]string{state.StorageCfgKey, state.FenceCfgKey, state.DatacenterKey, cephKey}, key)
}

var ipv4 = regexp.MustCompile(`\d+\.\d+\.\d+\.\d+`)

// servers returns the names or addresses of the storage servers and fence devices. S3 services are not among them,
// because guests may use the same one with keys of their own.
func servers(s storecache.Snapshot) (hosts []string) {
	storages, _ := state.Effective(s, state.StorageCfgKey, pveconf.ParseStorages) // doctor reports unreadable files
	for _, st := range storages.Value {
		hosts = append(hosts, st.Server, st.Repository.Server)
		hosts = append(hosts, pveconf.SplitList(st.Monitors)...)
		hosts = append(hosts, ipv4.FindAllString(st.Monitors, -1)...)
	}
	devices, _ := state.Effective(s, state.FenceCfgKey, pveconf.ParseFence)
	for _, d := range devices.Value {
		hosts = append(hosts, d.Address)
	}
	conf, _ := s.Get(cephKey)
	hosts = append(hosts, ipv4.FindAllString(strings.Join(ceph.Mons(conf.Value), " "), -1)...)
	for i, text := range hosts {
		if host, _, err := net.SplitHostPort(text); err == nil {
			hosts[i] = host
		}
	}
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(hosts))),
		func(h string) bool { return h == "" })
}

func serviceNetworks(s storecache.Snapshot) []netip.Prefix {
	conf, _ := s.Get(cephKey)
	networks := ceph.Networks(conf.Value)
	settings, _ := state.DatacenterIn(s).Migration() // doctor reports an invalid setting
	if p, err := netip.ParsePrefix(settings.Network); err == nil {
		networks = append(networks, p)
	}
	return networks
}

func (s *Service) serverAddresses(snapshot storecache.Snapshot) (out []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, host := range servers(snapshot) {
		out = slices.Concat(out, parseAll(host), s.resolved[host])
	}
	return out
}

// Servers returns the addresses and networks of the machines, other than nodes, that the nodes depend on. A guest
// subnet that overlapped one of them would override the route to it.
func (s *Service) Servers(ctx context.Context) []netip.Prefix {
	snapshot := s.Cache.Snapshot()
	for _, host := range servers(snapshot) {
		if len(parseAll(host)) == 0 {
			s.resolve(ctx, host)
		}
	}
	addresses := s.serverAddresses(snapshot)
	applied, _ := s.Applied() // the store cache logs an unreadable record
	for _, n := range applied.Networks {
		addresses = append(addresses, n.Peers...)
	}
	out := serviceNetworks(snapshot)
	for _, a := range addresses {
		out = append(out, netip.PrefixFrom(a, a.BitLen()))
	}
	return out
}

// resolveServers looks up the servers' names until ctx is done, so that no start of a guest waits for DNS.
func (s *Service) resolveServers(ctx context.Context, changed chan<- struct{}) {
	edited, stop := s.Cache.SubscribeFunc(func(now storecache.Snapshot, key string) bool {
		return key == sdn.AppliedKey || affectsServers(now, key)
	})
	defer stop()
	for ctx.Err() == nil {
		applied, _ := s.Applied() // the store cache logs an unreadable record
		for _, host := range servers(s.Cache.Snapshot()) {
			if len(applied.Networks) > 0 && len(parseAll(host)) == 0 && s.resolve(ctx, host) {
				select {
				case changed <- struct{}{}:
				default:
				}
			}
		}
		wait.SleepOrWake(ctx, resolveInterval, edited)
	}
}

// resolve looks up a host name, and reports whether it succeeded. After a failure, the previous addresses are kept.
func (s *Service) resolve(ctx context.Context, host string) bool {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	found, err := s.Resolve(ctx, host)
	if err != nil {
		return false
	}
	for i, a := range found {
		found[i] = a.Unmap()
	}
	slices.SortFunc(found, netip.Addr.Compare)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resolved[host] = found
	return true
}
