package nodedisks

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/testutil"
)

// The first pool is in the format of OpenZFS, the second in that of zfs-fuse.
const twoPools = `  pool: big
 state: DEGRADED
status: One or more devices could not be used because the label is missing or
	invalid.
action: Replace the device using 'zpool replace'.
   see: https://openzfs.github.io/openzfs-docs/msg/ZFS-8000-4J
  scan: none requested
config:

	NAME           STATE     READ WRITE CKSUM
	big            DEGRADED     0     0     0
	  mirror-0     DEGRADED     0     0     0
	    /dev/sdb1  ONLINE       0     3  1.5K
	    123456     UNAVAIL      0     0     0  was /dev/sdc1
	spares
	  /dev/sdd1    INUSE     currently in use

errors: No known data errors

  pool: tank
 state: ONLINE
 scrub: none requested
config:

	NAME                       STATE     READ WRITE CKSUM
	tank                       ONLINE       0     0     0
	  disk/by-id/lab-n2-disk1  ONLINE       0     0     0

errors: No known data errors
`

func TestZpoolStatusIsParsedIntoDeviceTree(t *testing.T) {
	want := []api.ZFSStatus{{
		Name: "big", State: "DEGRADED", Scan: "none requested", Errors: "No known data errors",
		Status: "One or more devices could not be used because the label is missing or invalid.",
		Action: "Replace the device using 'zpool replace'.",
		Children: []api.ZFSDevice{
			{Name: "big", State: "DEGRADED", Children: []api.ZFSDevice{
				{Name: "mirror-0", State: "DEGRADED", Children: []api.ZFSDevice{
					{Name: "/dev/sdb1", State: "ONLINE", Write: 3, Checksum: 1536, Leaf: 1},
					{Name: "123456", State: "UNAVAIL", Message: "was /dev/sdc1", Leaf: 1},
				}},
			}},
			{
				Name:     "spares",
				Children: []api.ZFSDevice{{Name: "/dev/sdd1", State: "INUSE", Message: "currently in use", Leaf: 1}},
			},
		},
	}, {
		Name: "tank", State: "ONLINE", Scan: "none requested", Errors: "No known data errors",
		Children: []api.ZFSDevice{{Name: "tank", State: "ONLINE", Children: []api.ZFSDevice{
			{Name: "/dev/disk/by-id/lab-n2-disk1", State: "ONLINE", Leaf: 1},
		}}},
	}}
	if diff := cmp.Diff(want, parseStatuses(twoPools)); diff != "" {
		t.Error(diff)
	}
	if got := parseStatuses("no pools available\n"); got != nil {
		t.Errorf("got %v without pools", got)
	}
}

func TestRAIDLevelsBecomeVdevs(t *testing.T) {
	for _, c := range []struct{ level, devices, draid, want string }{
		{"single", "a", "", "a"},
		{"mirror", "a b c", "", "mirror a b c"},
		{"raid10", "a b c d", "", "mirror a b mirror c d"},
		{"raidz2", "a b c d", "", "raidz2 a b c d"},
		{"draid2", "a b c d e", "data=2,spares=1", "draid2:2d:1s a b c d e"},
		{"single", "a b", "", "devices: RAID level single takes exactly one disk, not 2"},
		{"raidz", "a b", "", "devices: RAID level raidz needs at least 3 disks, not 2"},
		{"raid10", "a b c d e", "", "devices: RAID level raid10 needs an even number of disks, not 5"},
		{"draid", "a b c", "data=2,spares=1", "devices: this dRAID layout needs at least 4 disks, not 3"},
		{"mirror", "a b", "data=1", "draid-config: applies only to the RAID levels draid, draid2 and draid3"},
	} {
		args, err := vdevs(api.NewDiskPool{RAIDLevel: c.level, Devices: strings.Fields(c.devices), DRAID: c.draid})
		got := strings.Join(args, " ")
		if err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%s of %s: got %q, want %q", c.level, c.devices, got, c.want)
		}
	}
}

func TestSMARTReportsHaveAttributesOrText(t *testing.T) {
	for text, want := range map[string]api.DiskHealth{
		`{"smart_status":{"passed":false},"ata_smart_attributes":{"table":[{"id":5,"name":"Reallocated_Sector_Ct",
		"value":2,"worst":1,"thresh":10,"when_failed":"now","flags":{"string":"PO--CK "},"raw":{"string":"4011"}}]}}`: {
			Health: "FAILED", Type: "ata", Attributes: []api.SMARTAttribute{{
				ID: "5", Name: "Reallocated_Sector_Ct", Flags: "PO--CK", Value: 2, Normalized: 2, Worst: 1,
				Threshold: 10,
				Fail:      "NOW", Raw: "4011",
			}},
		},
		`{"smart_status":{"passed":true},"smartctl":{"output":["smartctl 7.3","Copyright","","Percentage ` +
			`Used: 3%"]}}`: {
			Health: "PASSED", Type: "text", Text: "Percentage Used: 3%",
		},
		`{"smartctl":{"output":["smartctl 7.3","","Unable to detect device type"]}}`: {
			Health: "UNKNOWN", Type: "text", Text: "Unable to detect device type",
		},
	} {
		got, err := parseSMART([]byte(text))
		testutil.Must(t, err)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	}
}
