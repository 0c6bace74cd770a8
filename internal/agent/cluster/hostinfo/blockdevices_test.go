package hostinfo

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/testutil"
)

// As lsblk 2.38 prints it.
const someDisks = `{"blockdevices": [
 {"path":"/dev/sdb","maj:min":"8:16","type":"disk","size":4000787030016,"model":"ST4000NM0035    ","vendor":"ATA     ","serial":"ZC1","wwn":"0x5000c5","rota":true,"fstype":null,"mountpoints":[null],"pttype":null},
 {"path":"/dev/sda","maj:min":"8:0","type":"disk","size":480103981056,"model":"SSD","vendor":"ATA","serial":null,"wwn":null,"rota":false,"fstype":null,"mountpoints":[null],"pttype":"gpt","children":[
  {"path":"/dev/sda1","type":"part","size":536870912,"model":null,"vendor":null,"serial":null,"wwn":null,"rota":false,"fstype":"vfat","mountpoints":["/boot/efi"],"pttype":"gpt"},
  {"path":"/dev/sda2","type":"part","size":479567110144,"model":null,"vendor":null,"serial":null,"wwn":null,"rota":false,"fstype":"LVM2_member","mountpoints":[null],"pttype":"gpt","children":[
   {"path":"/dev/mapper/vg-root","type":"lvm","size":107374182400,"model":null,"vendor":null,"serial":null,"wwn":null,"rota":false,"fstype":"ext4","mountpoints":["/"],"pttype":null}]}]},
 {"path":"/dev/sdc","maj:min":"8:32","type":"disk","size":1000204886016,"model":null,"vendor":null,"serial":null,"wwn":null,"rota":true,"fstype":"ceph_bluestore","mountpoints":[null],"pttype":null},
 {"path":"/dev/sr0","maj:min":"11:0","type":"rom","size":1073741312,"model":"QEMU DVD-ROM","vendor":"QEMU","serial":null,"wwn":null,"rota":true,"fstype":null,"mountpoints":[null],"pttype":null},
 {"path":"/dev/loop0","maj:min":"7:0","type":"loop","size":1048576,"model":null,"vendor":null,"serial":null,"wwn":null,"rota":false,"fstype":null,"mountpoints":[null],"pttype":null},
 {"path":"/dev/zram0","maj:min":"253:0","type":"disk","size":1048576,"model":null,"vendor":null,"serial":null,"wwn":null,"rota":false,"fstype":null,"mountpoints":["[SWAP]"],"pttype":null}]}`

func TestBlockDevicesReportTheirUse(t *testing.T) {
	got, err := parseBlockDevices([]byte(someDisks), map[string][]string{
		"8:0": {"/dev/sda"}, "8:16": {"/dev/other", "/dev/sdb"}, "8:32": {"/dev/sdc"}, "11:0": {"/dev/sr0"},
		"7:0": {"/dev/loop0"}, "253:0": {"/dev/zram0"},
	}, nil)
	testutil.Must(t, err)
	want := []api.BlockDevice{
		{
			Path: "/dev/sda", Size: 480103981056, Model: "SSD", Vendor: "ATA", GPT: true, Use: "partitions",
			Partitions: []api.BlockDevice{
				{Path: "/dev/sda1", Parent: "/dev/sda", Size: 536870912, GPT: true, Mounted: true, Use: "vfat"},
				{Path: "/dev/sda2", Parent: "/dev/sda", Size: 479567110144, GPT: true, Use: "LVM"},
			},
		},
		{
			Path: "/dev/sdb", Size: 4000787030016, Model: "ST4000NM0035", Vendor: "ATA", Serial: "ZC1", WWN: "0x5000c5",
			Rotational: true,
		},
		{Path: "/dev/sdc", Size: 1000204886016, Rotational: true, Use: "Ceph"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if _, err := (Settings{}).BlockDevices(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestALabNodeListsOnlyItsOwnDisks(t *testing.T) {
	got, err := parseBlockDevices([]byte(someDisks), map[string][]string{"7:0": {"/dev/disk1"}},
		func(d *blockDevice) { d.FSType = "zfs_member" })
	testutil.Must(t, err)
	want := []api.BlockDevice{{Path: "/dev/disk1", Size: 1 << 20, Model: "Loop device", Use: "ZFS"}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
