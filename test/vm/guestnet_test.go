//go:build lab

package vmtest

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// A node has nf_conntrack_bridge and no br_netfilter. On build machines it is often the other way round.
func TestGuestNetworksWorkWithADebianKernel(t *testing.T) {
	t.Parallel()
	const modules = ` llc stp bridge veth udp_tunnel ip6_udp_tunnel vxlan crc32c_generic libcrc32c nfnetlink nf_tables
		nf_defrag_ipv4 nf_defrag_ipv6 nf_conntrack nf_conntrack_bridge nf_conntrack_netlink nft_ct nft_meta_bridge nf_nat
		nft_nat nft_masq nft_chain_nat nf_dup_ipv4 nft_dup_ipv4`
	o := image.DirectOptions{
		Kernel: image.StandardKernel, Modules: strings.Fields(hostModules + modules),
		Init:     compile(t, "build", "sauh.dev/sauh/test/vm/init"),
		Programs: map[string]string{"tests": compile(t, "test", "-c", "sauh.dev/sauh/internal/agent/cluster/guestnet")},
	}
	names := []string{"TestAGuestKeepsItsName", "TestFirewallsOfGuestsAndNodes", "TestGuestsReachNeither"}
	printed := runInVM(t, 1, o, "-test.run="+strings.Join(names, "|"))
	for _, name := range names {
		if !strings.Contains(printed, "--- PASS: "+name) {
			t.Errorf("%s did not pass", name)
		}
	}
}
