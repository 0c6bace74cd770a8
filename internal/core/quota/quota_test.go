package quota_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/testutil"
)

func TestGuestUsage(t *testing.T) {
	const gib, memory = units.GiB, 512 * units.MiB
	measured := quota.Sizes{"aa:vm-100-disk-0": 2 * gib, "aa:vm-100-state-s": gib}
	for text, want := range map[string]quota.Usage{
		"cores: 2\nsockets: 3\nvcpus: 1\n":                                        {Cores: 6, Memory: memory},
		"cores: 4\n[PENDING]\ncores: 1\nmemory: 1024\n":                           {Cores: 4, Memory: gib},
		"ide2: aa:iso/x.iso,media=cdrom,size=3G\nefidisk0: aa:vm-100-e,size=4M\n": {Cores: 1, Memory: memory},
		"scsi0: aa:vm-100-disk-0,size=1M\n": {
			Cores: 1, Memory: memory, Disk: 2 * gib,
		},
		"[PENDING]\nscsi1: aa:vm-100-disk-1,size=5G\n": {
			Cores: 1, Memory: memory, Disk: 5 * gib,
		},
		"unused0: bb:vm-100-disk-7\n": {
			Cores: 1, Memory: memory, Disk: 3 * gib,
		},
		"vmstate: aa:vm-100-state-s\n": {
			Cores: 1, Memory: memory, Disk: gib,
		},
		"lock: rollback\nparent: s1\n[s1]\ncores: 8\n": {Cores: 8, Memory: memory},
		"[s1]\ncores: 8\nscsi0: aa:vm-100-disk-0,size=4G\nvmstate: aa:vm-100-state-s\n": {
			Cores: 1, Memory: memory, Disk: 5 * gib,
		},
	} {
		conf, err := pveconf.ParseKind(model.VM, []byte(text))
		testutil.Must(t, err)
		if want.Guests = 1; quota.Of(100, conf, measured) != want {
			t.Errorf("%q: got %+v, want %+v", text, quota.Of(100, conf, measured), want)
		}
	}
}

func TestLimitsRoundTrip(t *testing.T) {
	for _, tc := range []struct {
		resource   quota.Resource
		text, want string
	}{
		{quota.Memory, "2048", "2G"},
		{quota.Memory, "0.5G", "512M"},
		{quota.Disk, "20", "20G"},
		{quota.Disk, "0", "0"},
		{quota.Cores, "unlimited", "unlimited"},
		{quota.Cores, "4G", ""},
		{quota.Cores, "-1", ""},
		{quota.Disk, "1.5", ""},
		{quota.Disk, "", ""},
		{quota.Disk, "99999999999999", ""},
	} {
		l, got := quota.Limits{tc.resource: 7}, ""
		if l.Set(tc.resource, tc.text) == nil {
			got = l.Text(tc.resource)
		}
		if got != tc.want {
			t.Errorf("%s %q: got %q, want %q", tc.resource, tc.text, got, tc.want)
		}
	}
}
