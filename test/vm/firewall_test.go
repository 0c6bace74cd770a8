//go:build lab

package vmtest

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab/image"
)

// Build machines often lack nf_conntrack_bridge, so that the tests of host/network cover only br_netfilter there.
func TestTheFirewallWorksWithADebianKernel(t *testing.T) {
	t.Parallel()
	const modules = ` llc stp bridge veth crc32c_generic libcrc32c nfnetlink nf_tables nf_defrag_ipv4 nf_defrag_ipv6
		nf_conntrack nf_conntrack_bridge nf_conntrack_netlink nft_ct nft_meta_bridge nf_nat nft_nat nft_chain_nat`
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "sauh.dev/sauh/internal/host/network")
	o := image.DirectOptions{
		Kernel: image.StandardKernel, Modules: strings.Fields(hostModules + modules), Init: init,
		Programs: map[string]string{"tests": tests},
	}
	names := []string{
		"TestForgedConnections", "TestTwoFilteredGuests", "TestANewGuest", "TestAStrayPacket",
		"TestBridgedPackets", "TestAFilteredGuest", "TestIPFilter", "TestMalformedPackets",
		"TestConnectionsSurviveIncoming",
	}
	printed := runInVM(t, 1, o, "-test.run="+strings.Join(names, "|"))
	for _, name := range names {
		if !strings.Contains(printed, "--- PASS: "+name) {
			t.Errorf("%s did not pass", name)
		}
	}
}
