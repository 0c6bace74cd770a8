package rootfs

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

// Whatever the files of a container hold, configuring it a second time changes nothing.
func FuzzConfigure(f *testing.F) {
	systems := []files{debian, ubuntu, alpine, rocky8, rocky9, rocky10, leap, gentoo}
	names := []string{
		"etc/network/interfaces", "etc/hosts", "etc/resolv.conf", "etc/inittab", "etc/securetty", "etc/conf.d/net",
		"etc/sysconfig/network-scripts/ifcfg-eth0", "etc/sysconfig/network/ifcfg-eth0", "etc/sysconfig/network/routes",
		"etc/systemd/network/eth0.network", "etc/NetworkManager/system-connections/eth0.nmconnection", "etc/os-release",
	}
	for _, seed := range []struct {
		system, name uint8
		text         string
	}{
		{0, 0, "auto lo eth0\niface eth0 inet dhcp\n\tup true \\\n\t\tmore\nsource x\n"},
		{1, 1, "127.0.0.1 localhost\n127.0.1.1 old # text\n"},
		{2, 3, "tty1::respawn:/sbin/getty 38400 tty1\n"},
		{3, 6, "DEVICE=eth0\nBOOTPROTO=\"dhcp\"\n"},
		{7, 5, "config_eth0=\"192.0.2.2/24\n192.0.2.3/24\"\n"},
		{6, 11, "ID='sles'\nID_LIKE=suse\nPRETTY_NAME=\"a\"\n"},
	} {
		f.Add(seed.system, seed.name, seed.text)
	}
	f.Fuzz(func(t *testing.T, system, name uint8, text string) {
		if strings.HasPrefix(text, "-> ") {
			return // newContainer would create a link
		}
		c := newContainer(t, systems[int(system)%len(systems)].with(files{names[int(name)%len(names)]: text}))
		s := Settings{Hostname: "web.example", NICs: []NIC{eth0, routedNIC}, TTYs: 2, Console: true}
		if c.try(s) != nil {
			return
		}
		first := c.files()
		testutil.Must(t, c.try(s))
		if diff := cmp.Diff(first, c.files()); diff != "" {
			t.Errorf("the second run changed files:\n%s", diff)
		}
	})
}
