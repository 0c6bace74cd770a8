package lxc

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func newNIC(t *testing.T, number, name string, a Addressing) NIC {
	n := NIC{
		Key: "net" + number, Host: "veth200i" + number, Peer: "peer200i" + number, Name: name,
		MAC: "bc:24:11:00:00:0" + number, Static: a, HostManaged: true,
	}
	pair := &netlink.Veth{LinkAttrs: netlink.NewLinkAttrs(), PeerName: n.Peer}
	pair.Name = n.Host
	testutil.Must(t, errors.Join(netlink.LinkAdd(pair), netlink.LinkSetUp(pair)))
	t.Cleanup(func() { deleteLink(n.Host) })
	return n
}

func TestChangesToARunningContainerSurviveItsReboots(t *testing.T) {
	s, shared := newSpec(t), t.TempDir()
	testutil.Must(t, errors.Join(os.Chmod(shared, 0o777), os.WriteFile(shared+"/a", []byte("shared\n"), 0o644)))
	s.NICs = []NIC{
		newNIC(t, "0", "eth0", addressing("192.0.2.5/22", "192.0.2.1")), newNIC(t, "2", "old", Addressing{}),
		newNIC(t, "3", "replaced", Addressing{}),
	}
	p := start(t, s)
	const network = "ip -o -4 address | awk '$2 != \"lo\" {print $2, $4, $6}' | sort; " +
		"ip route | awk '/default/ {print $3}'; echo $(ls /sys/class/net | grep -E 'eth|old|new|repl|peer')"
	wantOutput(t, p, network, "eth0 192.0.2.5/22 192.0.3.255\n192.0.2.1\neth0 old replaced")

	first := s.NICs[0]
	first.Static = addressing("192.0.2.6/22", "198.51.100.1")
	testutil.Must(t, errors.Join(p.SetNIC(first), p.SetNIC(newNIC(t, "1", "eth1", addressing("203.0.113.5/24", ""))),
		p.RemoveNIC("net2"), p.RemoveNIC("net3"), p.SetHostname("renamed")))
	testutil.Must(t, p.SetNIC(newNIC(t, "3", "new", Addressing{})))
	volume := newVolume(t, "mp0", "/srv/data")
	for _, m := range []Mount{volume, {Key: "mp1", Volume: shared, Path: "/srv/data/shared", ReadOnly: true}} {
		testutil.Must(t, p.AddMount(t.Context(), m))
	}
	testutil.Must(t, p.AddDevice(pveconf.Device{Key: "dev0", Path: "/dev/loop-control", Mode: 0o666, ReadOnly: true}))

	wantOutput(t, p, "mkdir /ram; mount -t tmpfs none /ram; ln -s /etc /link", "")
	testutil.WantErrorWith(t, p.AddMount(t.Context(), newVolume(t, "mp2", "/ram/a")), model.ErrBusy,
		"another file system")
	testutil.WantErrorWith(t, p.AddMount(t.Context(), newVolume(t, "mp2", "/link")), model.ErrInvalid, "symbolic link")
	refused := newVolume(t, "mp2", "/b")
	refused.ReadOnly, refused.KeepAttrs = true, true
	if err := p.AddMount(t.Context(), refused); err == nil || len(p.exports()) != 2 {
		t.Errorf("got %v and the volumes %v", err, p.exports())
	}
	testutil.Must(t, errors.Join(Check(t.Context(), t.TempDir(), refused.Image), p.Close()))
	p, _, err := Adopt(t.Context(), runDir, s.VMID)
	testutil.Must(t, err)
	defer p.Close()

	for boots := 1; boots <= 3; boots++ {
		if boots > 1 {
			shell(t, p, "reboot -f")
		}
		awaitOutput(t, p, "cat /boots", strings.TrimSpace(strings.Repeat("boot\n", boots)))
		wantOutput(t, p, network+"; cat /sys/class/net/eth1/address; hostname", "eth0 192.0.2.6/22 192.0.3.255\n"+
			"eth1 203.0.113.5/24 203.0.113.255\n198.51.100.1\neth0 eth1 new\nbc:24:11:00:00:01\nrenamed")
		wantOutput(t, p, "cd /srv/data; echo kept >file; stat -c %u file; cat shared/a; "+
			"(mount -o remount,bind,rw shared; touch shared/b) 2>&1 | grep -c Read-only; "+deviceAccess,
			"0\nshared\n1\nrwb,rwb,r,")
	}
	testutil.Must(t, errors.Join(p.FreezeFilesystems(t.Context()), p.ThawFilesystems(t.Context())))
	testutil.Must(t, errors.Join(p.Stop(t.Context(), hangTimeout), p.Cleanup()))
	wantNothingLeft(t, s, p.exports()...)
	if got := string(readVolume(t, volume, "file")); got != "kept\n" {
		t.Errorf("the volume has %q", got)
	}
}
