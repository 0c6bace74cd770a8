package firewall

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestNarrowestSetEntryWins(t *testing.T) {
	for seed := range uint64(2000) {
		r := rand.New(rand.NewPCG(seed, 0))
		var all []Entry
		for range r.IntN(12) {
			at := netip.AddrFrom4([4]byte{255, 255, 255, byte(240 + r.IntN(16))})
			p := netip.PrefixFrom(at, 28+r.IntN(5)).Masked()
			if !slices.ContainsFunc(all, func(e Entry) bool { return e.CIDR == p.String() }) {
				all = append(all, Entry{CIDR: p.String(), Not: r.IntN(2) == 0})
			}
		}
		spans, err := names{found: map[reference][]span{}}.entries(all)
		if err != nil {
			t.Fatal(err)
		}
		for i := range 16 {
			a, bits, want := netip.AddrFrom4([4]byte{255, 255, 255, byte(240 + i)}), -1, false
			for _, e := range all {
				if p := netip.MustParsePrefix(e.CIDR); p.Contains(a) && p.Bits() > bits {
					bits, want = p.Bits(), !e.Not
				}
			}
			if got := slices.ContainsFunc(spans, func(s span) bool {
				return !a.Less(s.first) && !s.last.Less(a)
			}); got != want {
				t.Fatalf("seed %d: %s is in %v: %t, in %v", seed, a, all, want, spans)
			}
		}
	}
}

// allocatedFor returns the bytes allocated to check and compile a firewall whose rules all refer to one large set.
func allocatedFor(t *testing.T, rules int) uint64 {
	text := "[OPTIONS]\nenable: 1\n[IPSET many]\n10.0.0.0/8\n"
	for i := range 5000 {
		text += fmt.Sprintf("10.0.%d.%d\n", i/100, 2*(i%100))
	}
	f, err := Parse(OfGuest, []byte(text+"[RULES]\n"+strings.Repeat("IN DROP -source +many\n", rules)))
	if err != nil {
		t.Fatal(err)
	}
	cluster := &File{Options: map[string]string{"enable": "1"}}
	guestNICs := []NIC{{Name: "net0", Tap: "tap100i0"}, {Name: "net1", Tap: "tap100i1"}}
	return testutil.Allocated(func() {
		if err := Check(cluster, f); err != nil {
			t.Fatal(err)
		}
		Ruleset(cluster, []Guest{{VMID: 100, File: f, NICs: guestNICs}}, InBridge)
	})
}

// Every firewall change waits while a node compiles its rules. Allocated bytes measure that work on any machine.
func TestLargeSetIsResolvedOnceForAllRulesAndNICs(t *testing.T) {
	if one, many := allocatedFor(t, 1), allocatedFor(t, 400); many > 10*one {
		t.Errorf("400 rules allocate %d bytes and one rule %d: the set is read for each rule", many, one)
	}
}
