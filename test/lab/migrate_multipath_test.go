//go:build room

package labtest

import (
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestAMultipathMigrationUsesOneNetworkIfANodeHasMultipathDisabled(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	boot, l := g.MustAnswer(patience).BootID, g.Ledger()
	r.Shell("n2", "echo 0 >/proc/sys/net/mptcp/enabled")
	for _, to := range []string{"n2", "n1"} { // n2 is the target, then the source
		a := r.Must("n3", "vm migrate 101 --online --multipath --to "+to)
		if !strings.Contains(a.out+a.err, "Multipath TCP is missing or disabled on n2; the migration uses one network") {
			t.Errorf("the migration to %s did not report the fallback: %s", to, a)
		}
		l.MustGoOn(patience)
		g.MustOnlyBeOn(to)
	}
	if g.MustAnswer(patience).BootID != boot {
		t.Error("the guest rebooted")
	}
	l.MustBeWhole()

	since := time.Now()
	r.Signal("n2", agentUnit, syscall.SIGKILL)
	r.Logged("n2", agentUnit, since, "multipath is unavailable", "net.mptcp.enabled=1")
}
