package cephadmin

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/rados"
	"sauh.dev/sauh/internal/host/wait"
)

// The durations named After and Until count from a node's last heartbeat or lease renewal.
const (
	// electAfter is when a monitor election is considered: after three missed heartbeats. Once dialTimeout has passed
	// as well, the node has also missed a lease renewal.
	electAfter  = 750 * time.Millisecond
	dialTimeout = 300 * time.Millisecond
	// markDownAfter is when the node's OSDs are marked down, at about the end of the election. A shorter outage causes
	// no peering.
	markDownAfter = 2500 * time.Millisecond
	// reportUntil is when reporting stops, because Ceph has noticed the failure by itself.
	reportUntil = 8 * time.Second
	// markDownInterval is the minimum time between two mark-downs of a node's OSDs. It keeps a flapping link from
	// reaching osd_max_markdown_count, at which an OSD exits.
	markDownInterval = 10 * time.Minute
	// failurePoll is the interval of quorum queries. It is no shorter because the monitors log each query.
	failurePoll = 150 * time.Millisecond
)

// failureReporter tells Ceph about a failed node sooner than Ceph's own timeouts would, which must allow for daemons
// that get no CPU time. Here, a node counts as failed only if it also answers no TCP connection attempt. Its kernel
// answers those regardless of load.
//
// A false report loses no data: a needless election ends at once, and a running OSD that is marked down rejoins.
type failureReporter struct {
	log          *slog.Logger
	profile      lease.Params
	sinceContact func(node string) time.Duration
	quorum       func(context.Context) (daemons.Quorum, error)
	elect        func(context.Context) error
	runCeph      cephRunner
	responds     func(ctx context.Context, address string) bool
	// registeredAt returns when a node's agent last started, for example after a reboot.
	registeredAt func(node string) int64
	lastMarkDown map[string]markDown // the last mark-down of each node
}

type markDown struct {
	at         time.Time
	registered int64
}

// runCephFast runs a `ceph` command as the admin user. Where possible it uses host/rados, which is faster than the
// program.
func runCephFast(ctx context.Context, command ...string) ([]byte, error) {
	return rados.Output(ctx, append([]string{"ceph", "--conf", ceph.DefaultConf, "--format", "json"}, command...)...)
}

// ReportFailures watches the other nodes while this node has a monitor.
func (c *Service) ReportFailures(ctx context.Context) {
	r := failureReporter{
		log: c.Log, profile: c.Profile, sinceContact: c.SinceContact, quorum: c.Supervisor.Quorum,
		elect:        c.Supervisor.Elect,
		lastMarkDown: map[string]markDown{},
		registeredAt: func(node string) int64 {
			// A record that cannot be decoded gives 0, which can only suppress a report.
			live, _ := storecache.Get[model.Live](c.Cache.Snapshot(), model.LivePrefix+node)
			return live.Value.Online
		},
		runCeph: runCephFast,
		responds: func(ctx context.Context, address string) bool {
			conn, err := (&net.Dialer{Timeout: c.Profile.Stretch(dialTimeout)}).DialContext(ctx, "tcp", address)
			if err == nil {
				conn.Close()
			}
			return err == nil || errors.Is(err, syscall.ECONNREFUSED)
		},
	}
	for ctx.Err() == nil {
		pause := reconcileInterval
		if c.activeConf() != nil && c.Supervisor.HasMonitor() {
			pause = r.reportAll(ctx, c.Roster.Nodes())
		}
		wait.Sleep(ctx, pause)
	}
}

// reportAll handles the nodes that have just become unresponsive, and returns when the next one can be due.
func (r failureReporter) reportAll(ctx context.Context, nodes []model.Node) (pause time.Duration) {
	pause = r.profile.Stretch(electAfter)
	for _, n := range nodes {
		if left := r.profile.Stretch(electAfter) - r.sinceContact(n.Name); left > 0 {
			pause = min(pause, left)
		} else if left := r.profile.Stretch(reportUntil) - r.sinceContact(n.Name); left > 0 {
			attempt, cancel := context.WithTimeout(ctx, left)
			if err := r.report(attempt, n); err != nil {
				r.log.Info("cannot report an unresponsive node to Ceph", "node", n.Name, "err", err)
			}
			cancel()
		}
	}
	return pause
}

// report calls an election, so that the monitors form a quorum without the node. On their leader, it then marks the
// node's OSDs down.
func (r failureReporter) report(ctx context.Context, n model.Node) error {
	unresponsiveFor := func(d time.Duration) bool { return r.sinceContact(n.Name) >= r.profile.Stretch(d) }
	for elected := false; unresponsiveFor(electAfter); wait.Sleep(ctx, failurePoll) {
		q, err := r.quorum(ctx)
		if err != nil {
			return err
		}
		switch address, member := q.Members[n.Name]; {
		case member && !elected:
			if r.responds(ctx, address) || !unresponsiveFor(electAfter+dialTimeout) {
				return nil
			}
			r.log.Info("calling a Ceph monitor election, because a node is unreachable", "node", n.Name)
			if err := r.elect(ctx); err != nil {
				return err
			}
			elected = true
		case member || len(q.Members) == 0:
		case !q.Leader:
			return nil
		case unresponsiveFor(markDownAfter):
			return r.markDown(ctx, n, func() bool { return unresponsiveFor(markDownAfter) }, elected)
		}
	}
	return nil
}

// markDown marks the OSDs of a node down. unreachable means that a connection to the node has failed already.
func (r failureReporter) markDown(ctx context.Context, n model.Node, unresponsive func() bool, unreachable bool) error {
	now := markDown{time.Now(), r.registeredAt(n.Name)}
	if last := r.lastMarkDown[n.Name]; last.registered == now.registered && now.at.Sub(last.at) < markDownInterval {
		return nil
	}
	dump, err := r.runCeph(ctx, "osd", "dump")
	if err != nil {
		return err
	}
	ids, address, err := daemons.OSDsAt(dump, n.AllAddresses())
	if len(ids) == 0 {
		return err
	}
	// dial twice, because TCP would retransmit a lost SYN too late
	for attempt := 0; !unreachable && attempt < 2; attempt++ {
		if r.responds(ctx, address) {
			return nil
		}
	}
	if !unresponsive() {
		return nil
	}
	r.lastMarkDown[n.Name] = now
	r.log.Warn("marking the Ceph OSDs of an unreachable node down", "node", n.Name, "osds", ids)
	_, err = r.runCeph(ctx, append([]string{"osd", "down"}, ids...)...)
	return err
}
