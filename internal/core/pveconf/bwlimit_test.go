package pveconf_test

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// privilegedOn has every privilege on the listed paths.
type privilegedOn []string

func (p privilegedOn) Has(path, _ string) bool { return slices.Contains(p, path) }

func TestBandwidthLimitsHaveThePrecedenceOfProxmoxVE(t *testing.T) {
	dc, err := pveconf.ParseDatacenter([]byte("bwlimit: default=900,clone=500\n"))
	testutil.Must(t, err)
	if got := dc.BandwidthKiB(pveconf.TransferMove); got != 900 {
		t.Errorf("the datacenter's default is %d", got)
	}
	storage := func(id, limit string) pveconf.Storage {
		s := pveconf.Storage{ID: id}
		if limit != "" {
			s.Section.Options = []pveconf.Option{{Key: "bwlimit", Value: limit}}
		}
		return s
	}
	plain, slow := storage("plain", ""), storage("slow", "default=700,clone=100")
	fast, free, other := storage("fast", "default=2000"), storage("free", "clone=0"), storage("other", "move=1")
	for name, tt := range map[string]struct {
		kib      int64
		by       pveconf.Privileges
		storages []pveconf.Storage
		want     int64
	}{
		"no storage":                     {want: 500},
		"no storage limit":               {storages: []pveconf.Storage{plain, other}, want: 500},
		"the lowest storage":             {storages: []pveconf.Storage{fast, slow, free}, want: 100},
		"a storage above the datacenter": {storages: []pveconf.Storage{fast}, want: 2000},
		"an unlimited storage":           {storages: []pveconf.Storage{free}, want: 0},
		"one storage without a limit":    {storages: []pveconf.Storage{fast, plain}, want: 500},
		"root requests more":             {kib: 9000, storages: []pveconf.Storage{slow, plain}, want: 9000},
		"root requests no limit":         {kib: -1, storages: []pveconf.Storage{slow}, want: 0},
		"a user requests less":           {kib: 50, by: privilegedOn{}, storages: []pveconf.Storage{slow}, want: 50},
		"a user requests more":           {kib: 9000, by: privilegedOn{}, storages: []pveconf.Storage{slow}, want: 100},
		"a user requests no limit":       {kib: -1, by: privilegedOn{}, want: 500},
		"the storage's administrator": {
			kib: 9000, by: privilegedOn{"/storage/slow"}, storages: []pveconf.Storage{slow, fast}, want: 2000,
		},
		"the datacenter's administrator": {kib: 9000, by: privilegedOn{"/"}, want: 9000},
	} {
		r := pveconf.BandwidthRequest{KiB: tt.kib, By: tt.by}
		got := r.Limit(pveconf.TransferClone, dc.BandwidthKiB(pveconf.TransferClone), tt.storages...)
		if got != tt.want<<10 {
			t.Errorf("%s: got %d KiB/s, want %d", name, got>>10, tt.want)
		}
	}
}
