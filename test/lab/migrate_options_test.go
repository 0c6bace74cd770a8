//go:build lab

package labtest

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestAMigrationFollowsTheSettingsOfNodesAndDatacenter(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	r.step("bandwidth limit", g.keepsToTheBandwidthLimit)
	r.Must("n1", "config set --delete bwlimit")
	r.step("multipath disabled", g.On("n1").migratesOverOneNetworkWithoutMultipath)
}

func (g *guest) migratesOverOneNetworkWithoutMultipath() {
	r, t := g.r, g.r.t
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	r.Shell("n2", "echo 0 >/proc/sys/net/mptcp/enabled")
	for _, to := range []string{"n2", "n1"} { // n2 is the target, then the source
		a := r.Must("n3", "vm migrate 101 --online --multipath --to "+to)
		if !strings.Contains(a.out+a.err,
			"Multipath TCP is missing or disabled on n2; the migration uses one network") {
			t.Errorf("the migration to %s did not report the fallback: %s", to, a)
		}
		l.MustProgress(waitTimeout)
		g.MustOnlyBeOn(to)
	}
	if g.MustRespond(waitTimeout).BootID != boot {
		t.Error("the guest rebooted")
	}
	l.MustBeIntact()

	since := time.Now()
	r.Signal("n2", agentUnit, syscall.SIGKILL)
	r.Logged("n2", agentUnit, since, "multipath is unavailable", "net.mptcp.enabled=1")
}

// The bandwidth limit is enforced on the connections of a confined QEMU, which only a lab has.
func (g *guest) keepsToTheBandwidthLimit() {
	r, t := g.r, g.r.t
	const limit = 4 << 20
	r.Must("n1", "config set bwlimit=migration=4096")
	for _, flags := range []string{"--to n2", "--to n3 --migration-type insecure --channels 2 --compression zstd"} {
		a := r.Must("n1", "vm migrate 101 --online "+flags)
		t.Log(a.out, a.err)
		if strings.Contains(a.out+a.err, "WARN") {
			t.Errorf("the migration warned: %s", a)
		}
		// The test guest's memory is larger than this, even when it is compressed.
		if minimum := 16 << 20 * time.Second / limit; a.took < minimum {
			t.Errorf("%s: the migration took %s, less than the %s that the limit allows", flags, a.took, minimum)
		}
		g.MustRespond(waitTimeout)
	}
}
