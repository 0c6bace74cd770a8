//go:build lab && measure

package labtest

import (
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
	"sauh.dev/sauh/internal/vm/osimage"
)

// Launching a cached container until SSH answers may take at most 3 s longer than restarting it. The two alternate,
// and the medians count. A restart is timed from its start command, so the shutdown does not add to the allowance.
func TestMeasureLaunchingAContainer(t *testing.T) {
	const runs, allowance = 3, 3 * time.Second
	template := testutil.Value(osimage.DebianTemplate(t.Context(), osimage.Options{}))(t)
	r := open(t)
	l := r.Launcher(template)
	untilSSH := func(begin time.Time, g launchedGuest) time.Duration {
		for tick := time.Tick(25 * time.Millisecond); !g.answers(); <-tick {
			if time.Since(begin) > waitTimeout {
				t.Fatalf("the SSH server of guest %s does not answer", g.id)
			}
		}
		return time.Since(begin)
	}
	r.Must("n1", "ct stop "+l.Launch("n1", "sauh launch "+launchTemplate+" first").id) // it fills the cache
	var launches, restarts []time.Duration
	for run := range figure.Runs(runs) {
		begin := time.Now()
		g := l.Launch("n1", fmt.Sprintf("sauh launch %s web%d", launchTemplate, run))
		launches = append(launches, untilSSH(begin, g))
		r.Must("n1", "ct shutdown "+g.id)
		begin = time.Now()
		r.Must("n1", "ct start "+g.id)
		restarts = append(restarts, untilSSH(begin, g))
		r.Must("n1", "ct stop "+g.id)
	}
	launch, restart := figure.Times("launch/container", launches), figure.Times("", restarts).Value
	target := "≤ " + figure.Format(figure.MS(allowance), "ms") + " more"
	launch.Against(restart).Want(target, launch.Value <= restart+figure.MS(allowance)).Report(t)
}

// answers reports whether the guest's port forward leads to an SSH server now.
func (g launchedGuest) answers() bool {
	const timeout = 250 * time.Millisecond // as in a launch, a lost SYN is not waited for
	conn, err := g.r.dial(g.r.ctx(timeout), "tcp", net.JoinHostPort(g.host, g.port))
	if err != nil {
		return false
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(attemptTimeout))
	banner := make([]byte, len("SSH-"))
	_, err = io.ReadFull(conn, banner)
	return err == nil && string(banner) == "SSH-"
}
