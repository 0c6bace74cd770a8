package vnet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// leaseTime is how long a guest keeps its address without a server, and how soon it learns of changed settings.
const leaseTime = "24h"

// server is the dnsmasq of one network. It hands out only the addresses in its files, and stores nothing.
type server struct {
	dir    string
	cgroup sys.Cgroup
}

func (h *Host) server(name string) server { return server{filepath.Join(h.Dir, name), h.Cgroup} }

func (s server) path(name string) string { return filepath.Join(s.dir, name) }

func (s server) argument() string { return "--conf-file=" + s.path("dnsmasq.conf") }

// removeServers stops the servers of networks that are no longer in spec.
func (h *Host) removeServers(ctx context.Context, spec Spec) error {
	entries, err := os.ReadDir(h.Dir)
	for _, e := range entries {
		if e.IsDir() && !slices.ContainsFunc(spec.Networks, func(n Network) bool {
			return n.Name == e.Name() && n.Served()
		}) {
			s := h.server(e.Name())
			if err := s.stop(ctx); err != nil {
				return err
			}
			err = errors.Join(err, os.RemoveAll(s.dir))
		}
	}
	return err
}

// raiseInotifyLimit raises the limit of inotify instances, which is 128 by default, because each dnsmasq takes one.
func raiseInotifyLimit(count int) {
	const file, forOthers = "/proc/sys/fs/inotify/max_user_instances", 112
	text, _ := os.ReadFile(file)
	if limit, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && limit < count+forOthers {
		_ = os.WriteFile(file, []byte(strconv.Itoa(count+forOthers)), 0) // a server that cannot start reports it
	}
}

func (s server) ensure(ctx context.Context, n Network, mtu int) error {
	if err := publicDir(s.dir); err != nil {
		return err
	}
	device, err := net.InterfaceByName(sdn.GatewayDevice + n.Name)
	if err != nil {
		return err
	}
	var leases, hosts []string
	for _, g := range n.Guests {
		if g.MAC != "" {
			leases = append(leases, g.MAC+","+g.Address.String())
		}
		if g.Name != "" {
			hosts = append(hosts, fmt.Sprintf("%s %s.%s %[2]s", g.Address, g.Name, n.DNSDomain()))
		}
	}
	conf := s.configuration(n, mtu, device.Index)
	served, reassigned := mergeLeases(s.read("served"), leases)
	if reassigned || !slices.Equal(s.read("dnsmasq.conf"), conf) {
		if err := s.stop(ctx); err != nil {
			return err
		}
	}
	pid := s.pid()
	if pid == 0 {
		served = leases
	} else if slices.Equal(s.read("leases"), leases) && slices.Equal(s.read("hosts"), hosts) {
		return nil
	}
	err = errors.Join(s.write("served", served), s.write("dnsmasq.conf", conf), s.write("leases", leases),
		s.write("hosts", hosts))
	switch {
	case err != nil:
		return err
	case pid != 0:
		return syscall.Kill(pid, syscall.SIGHUP)
	}
	return s.start(ctx)
}

// mergeLeases adds leases to those that a server has served since its start. It reports whether an address has gone to
// another MAC address: dnsmasq would keep it for the first one until the lease time is over, unless it is restarted.
func mergeLeases(served, leases []string) (_ []string, reassigned bool) {
	owners := map[string]string{}
	for _, line := range served {
		mac, address, _ := strings.Cut(line, ",")
		owners[address] = mac
	}
	for _, line := range leases {
		mac, address, _ := strings.Cut(line, ",")
		if owner, known := owners[address]; !known {
			served = append(served, line)
		} else if owner != mac {
			reassigned = true
		}
	}
	return served, reassigned
}

func (s server) configuration(n Network, mtu, device int) []string {
	lines := []string{
		fmt.Sprintf("# Interface index %d. The server's sockets are bound to it.", device),
		"interface=" + sdn.GatewayDevice + n.Name, "except-interface=lo", "bind-interfaces",
		"pid-file=" + s.path("pid"),
		"no-hosts", "addn-hosts=" + s.path("hosts"), "domain=" + n.DNSDomain(), "local=/" + n.DNSDomain() + "/",
		"domain-needed", "dhcp-hostsfile=" + s.path("leases"), "leasefile-ro", "dhcp-lease-max=65536",
		"dhcp-authoritative", "dhcp-ignore-clid", "dhcp-ignore-names", "no-ping", "quiet-dhcp",
		"dhcp-option-force=option:mtu," + strconv.Itoa(mtu),
	}
	if len(natSubnets(n)) == 0 {
		lines = append(lines, "no-resolv")
	}
	for i, subnet := range n.Routed() {
		tag, mask := "subnet"+strconv.Itoa(i), net.IP(ipNet(subnet.Prefix).Mask)
		router := "" // without NAT, a default route would lead nowhere
		if subnet.SNAT {
			router = "," + subnet.Gateway.String()
		}
		lines = append(lines,
			fmt.Sprintf("dhcp-range=set:%s,%s,static,%s,%s", tag, subnet.Prefix.Addr(), mask, leaseTime),
			fmt.Sprintf("dhcp-option=tag:%s,option:router%s", tag, router),
			fmt.Sprintf("dhcp-option=tag:%s,option:dns-server,%s", tag, subnet.Resolver()))
	}
	return lines
}

func (s server) read(name string) []string {
	text, _ := os.ReadFile(s.path(name)) // a missing file is an empty one
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
}

func (s server) write(name string, lines []string) error {
	return sys.WritePublicFile(s.path(name), []byte(strings.Join(lines, "\n")+"\n"))
}

// pid returns the server's process ID, or 0 if it does not run.
func (s server) pid() int {
	pid, _ := strconv.Atoi(strings.Join(s.read("pid"), ""))
	if args, _ := sys.ProcessArgs(pid); pid <= 0 || !slices.Contains(args, s.argument()) {
		return 0
	}
	return pid
}

func (s server) start(ctx context.Context) error {
	_, err := sys.Output(ctx, "dnsmasq", s.argument()) // returns when the daemon listens
	if errors.Is(err, sys.ErrNoProgram) {
		return errors.New("dnsmasq is not installed: run `apt install dnsmasq-base`")
	} else if err != nil {
		return fmt.Errorf("start the DHCP and DNS server: %w", err)
	}
	// Guests can keep the server busy, so it must not share the caller's CPU priority. It works without this too.
	if pid := s.pid(); pid != 0 && s.cgroup != "" && s.cgroup.Create() == nil {
		_ = s.cgroup.Add(pid)
	}
	return nil
}

func (s server) stop(ctx context.Context) error {
	pid := s.pid()
	if pid == 0 {
		return nil
	}
	process, err := sys.OpenPidFD(pid)
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = process.Close() }()
	_ = syscall.Kill(pid, syscall.SIGTERM) // it may have ended
	for !process.Ended() {
		if !wait.Sleep(ctx, time.Millisecond) {
			_ = syscall.Kill(pid, syscall.SIGKILL)
			return fmt.Errorf("stop the DHCP and DNS server: %w", ctx.Err())
		}
	}
	if err := os.Remove(s.path("pid")); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
