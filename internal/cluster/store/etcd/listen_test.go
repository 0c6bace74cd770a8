package etcd

import (
	"testing"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/testutil"
)

func TestMembersStartWithoutOneAddressAndUseItWhenItAppears(t *testing.T) {
	r := newNetnsCluster(t)
	second := func(change func(*netlink.Handle, netlink.Link, *netlink.Addr) error) {
		t.Helper()
		for _, n := range r.nodes {
			_, h := openNetns(t, n.process)
			link, err := h.LinkByName("e2")
			if err != nil {
				t.Fatal(err)
			}
			addr, err := netlink.ParseAddr(n.cfg.Addresses[1] + "/24")
			if err == nil {
				err = change(h, link, addr)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	second((*netlink.Handle).AddrDel)
	r.start(t)
	second((*netlink.Handle).AddrAdd)
	for _, n := range r.nodes {
		testutil.Eventually(t, "a second path to "+n.cfg.Name, func() bool {
			return n.must(t, nodeCommand{Counters: true}).Netstat["MPJoinAckRx"] != ""
		})
	}
	// A restarted member has no connection yet, and reaches the others only through their late listeners.
	n := r.nodes[0]
	n.kill()
	r.powerOn(t, n)
	r.linksDown(t, 1, true)
	n.must(t, nodeCommand{Start: &n.cfg})
	r.awaitAllWritable(t)
}
