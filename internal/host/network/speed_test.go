package network

import (
	"testing"
	"testing/fstest"
)

func TestAnInterfaceIsAsFastAsTheFastestNICBelowIt(t *testing.T) {
	interfaces := fstest.MapFS{}
	for name, text := range map[string]string{
		"eno1/device": "", "eno1/speed": "1000\n", "eno2/device": "", "eno2/speed": "100\n", "down/device": "",
		"virtio/device": "", "virtio/speed": "-1\n", "tap100i0/speed": "10000\n",
		"bond0/speed": "1100\n", "bond0/lower_eno1": "", "bond0/lower_eno2": "", "bond0/lower_down": "",
		"vmbr0/speed": "10000\n", "vmbr0/lower_bond0": "", "vmbr0/lower_tap100i0": "", "vmbr0.5/lower_vmbr0": "",
	} {
		interfaces[name] = &fstest.MapFile{Data: []byte(text)}
	}
	for name, want := range map[string]int64{
		"eno2": 12_500_000, "bond0": 125_000_000, "vmbr0.5": 125_000_000, "virtio": 0, "tap100i0": 0, "missing": 0,
	} {
		if got := nicSpeed(interfaces, name); got != want {
			t.Errorf("%s: got %d, want %d", name, got, want)
		}
	}
}
