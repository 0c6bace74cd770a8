package memory_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/memory"
	"sauh.dev/sauh/internal/core/model"
)

type wanted = map[model.VMID]int64

func TestBalloonsReclaimTheDeficit(t *testing.T) {
	guest := func(id model.VMID, least, most, now, shares int64) memory.Guest {
		return memory.Guest{VMID: id, Min: least, Max: most, Current: now, Shares: shares}
	}
	for _, c := range []struct {
		name      string
		available int64 // of 10000 MiB
		guests    []memory.Guest
		want      wanted
	}{
		{"a fifth is available: no change", 2000, []memory.Guest{guest(1, 1000, 4000, 4000, 1000)}, wanted{}},
		{
			"less is available: the deficit is reclaimed", 1500,
			[]memory.Guest{guest(1, 1000, 4000, 4000, 1000)},
			wanted{1: 3500},
		},
		{"never below the minimum", 100, []memory.Guest{guest(1, 3000, 4000, 4000, 1000)}, wanted{1: 3000}},
		{
			"equal guests shrink equally", 1000, []memory.Guest{
				guest(1, 1000, 4000, 4000, 1000), guest(2, 1000, 4000, 4000, 1000),
			}, wanted{1: 3500, 2: 3500},
		},
		{
			"more shares keep more memory above the minimum", 500,
			[]memory.Guest{guest(1, 1000, 4000, 4000, 2000), guest(2, 1000, 4000, 4000, 1000)},
			wanted{2: 2500},
		},
		{
			"a guest at its minimum does not shrink", 1500,
			[]memory.Guest{guest(1, 1000, 4000, 1000, 1000), guest(2, 1000, 4000, 4000, 1000)},
			wanted{2: 3500},
		},
		{"no shares: always the minimum", 9000, []memory.Guest{guest(1, 1000, 4000, 4000, 0)}, wanted{1: 1000}},
		{
			"a raised minimum holds under pressure", 100,
			[]memory.Guest{guest(1, 2000, 4000, 1000, 1000)},
			wanted{1: 2000},
		},
		{"small surplus: no change", 2300, []memory.Guest{guest(1, 1000, 4000, 3000, 1000)}, wanted{}},
		{
			"surplus: memory is returned gradually", 6000,
			[]memory.Guest{guest(1, 1000, 4000, 3000, 1000)},
			wanted{1: 3256},
		},
		{"growth is limited by the surplus", 2600, []memory.Guest{guest(1, 1000, 4000, 3000, 1000)}, wanted{1: 3100}},
		{
			"growth is limited by the configured size", 6000,
			[]memory.Guest{guest(1, 1000, 4000, 3900, 1000)},
			wanted{1: 4000},
		},
	} {
		got := memory.Balloons(memory.Reading{TotalMiB: 10000, AvailableMiB: c.available}, c.guests)
		if diff := cmp.Diff(c.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", c.name, diff)
		}
	}
}

// Guests use all the memory they get, while another consumer grows and shrinks. The targets converge each time.
func TestBalloonsConverge(t *testing.T) {
	const total = 64 << 10
	guests := []memory.Guest{
		{VMID: 1, Min: 2048, Max: 16384, Current: 16384, Shares: 1000}, {
			VMID: 2, Min: 4096, Max: 24576, Current: 24576, Shares: 3000,
		}, {VMID: 3, Min: 1024, Max: 8192, Current: 8192, Shares: 500},
	}
	for _, others := range []int64{1 << 10, 16 << 10, 40 << 10, 8 << 10, 0} {
		rounds, used := 0, int64(0)
		for ; ; rounds++ {
			used = others
			for _, g := range guests {
				used += g.Current
			}
			want := memory.Balloons(memory.Reading{TotalMiB: total, AvailableMiB: total - used}, guests)
			if len(want) == 0 {
				break
			}
			if rounds > 200 {
				t.Fatalf("with %d MiB for others the targets do not converge: %v", others, want)
			}
			for i := range guests {
				if mib, ok := want[guests[i].VMID]; ok {
					guests[i].Current = mib
				}
			}
		}
		if used > total*80/100 && guests[0].Current > guests[0].Min {
			t.Errorf("with %d MiB for others %d MiB are in use, and guests have more than their minimum: %v",
				others, used, guests)
		}
		t.Logf("others have %d MiB, after %d rounds: %v", others, rounds, guests)
	}
}
