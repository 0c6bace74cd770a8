// Package agent is the daemon that runs on every node. This package only creates the components, starts and stops them,
// and serves the API. The components are the packages below it, in one folder per layer, and each receives its
// dependencies through its constructor.
//
// [Run] serves the local socket from the start. While the node belongs to a cluster, a [Member] runs as well; otherwise
// package standalone serves the API port. Start reading at member.go, which lists the components of each layer, and at
// [Member.Wire], which creates them. docs/ARCHITECTURE.md describes the packages.
//
// These invariants hold across the components:
//
//   - A guest boots only through lifecycle.Starter. It records the node's epoch (a counter that rises each time the
//     node is fenced) before it reads ownership, storages and HA resources linearizably.
//   - Only the guard, the daemon that freezes HA-managed guests when the node's lease expires, creates the cgroup of
//     such a guest.
//   - A guest's operations are serialized by its lock in guest.Locks.
//   - No decision relies on the store cache (the node's in-memory copy of the cluster's etcd) unless a transaction
//     compares the revisions again.
//   - Stopping the agent never stops a guest: the restarted agent adopts the running ones.
package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/admin/nodenetwork"
	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/standalone"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// agentNice gives the agent priority over all guests where there is no cpu controller; under systemd, the unit's
// CPUWeight does that. The agent needs little CPU time, but if it is starved, HA-managed guests are frozen.
const agentNice = -20

// timerSlack lets the kernel batch the agent's wakeups. It is a hundredth of the agent's shortest regular interval, and
// negligible compared with the lease's freeze margin of one second.
const timerSlack = time.Millisecond

// Options configures an agent.
type Options struct {
	Paths   nodeconfig.Paths // the zero value is DefaultPaths
	Version model.Version
	Lease   lease.Params // the zero value selects the cluster's profile
	Log     *slog.Logger
	// Probe is the command that probes a storage, to which a directory and a name are appended. nil disables probes.
	Probe []string
	// Unmount is the command that unmounts the configuration if the agent hangs, to which the directory and a name are
	// appended. nil disables it.
	Unmount []string
	// BackupWorker is the command that moves the data of backups. If it is nil, the agent does that itself.
	BackupWorker []string
	// ImageSources are the built-in sources of the image catalog. Tests have none, so that they contact no publisher.
	ImageSources []catalog.Source
}

// Agent is a node's agent. It serves the API on the local socket from its start, and runs everything else while the
// node is a cluster member. It implements api.Cluster, and the Member's components implement the other interfaces.
type Agent struct {
	Opts         Options
	Cfg          nodeconfig.Config
	Log          *slog.Logger
	Tasks        *task.List
	Host         *hostinfo.Host
	BootID       string
	nonMemberAPI http.Handler // the API on the socket while the node is not a member

	Recovery   *recovery.Service
	standalone *standalone.Server

	membershipMu sync.Mutex // serializes Create, Join and Leave
	Current      atomic.Pointer[Member]
	fatal        chan error // receives the error that stops the agent
	wg           sync.WaitGroup
}

// errRestart makes [Run] start the agent again in the same process.
var errRestart = errors.New("restarting")

// Run runs this node's agent until ctx is done.
func Run(ctx context.Context, opts Options) error {
	if opts.Paths == (nodeconfig.Paths{}) {
		opts.Paths = nodeconfig.DefaultPaths()
	}
	if opts.Log == nil {
		opts.Log = slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	for {
		a, err := New(ctx, opts)
		if err == nil {
			err = a.run(ctx)
		}
		if !errors.Is(err, errRestart) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// New returns an agent that is not running yet. It creates the agent's directories and opens its task list.
func New(ctx context.Context, opts Options) (*Agent, error) {
	cfg, err := nodeconfig.LoadConfig(opts.Paths.Config)
	if err != nil {
		return nil, err
	}
	if len(cfg.UnknownKeys) > 0 {
		opts.Log.Warn("unknown keys have no effect", "file", opts.Paths.Config, "keys", cfg.UnknownKeys)
	}
	for _, dir := range []string{opts.Paths.State, opts.Paths.Run, opts.Paths.QEMURun()} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("agent directories: %w", err)
		}
	}
	boot, err := sys.BootID()
	if err != nil {
		return nil, fmt.Errorf("read the boot ID: %w", err)
	}
	a := &Agent{Opts: opts, Cfg: cfg, Log: opts.Log, BootID: boot, Host: hostinfo.New(), fatal: make(chan error, 1)}
	a.Tasks, err = task.Open(ctx, opts.Paths.Tasks(), a.nodeName, opts.Log)
	if err != nil {
		return nil, err
	}
	if err := recovery.Install(opts.Paths); err != nil {
		return nil, err
	}
	if ms, err := nodeconfig.LoadMembership(opts.Paths.Membership()); err == nil && ms == nil {
		a.wipeMembership() // leftovers of an interrupted wipe or join; no join can be running yet
	}
	a.Recovery = a.newRecovery()
	a.nonMemberAPI = server.New(server.Backend{
		Cluster: a, Recovery: a.Recovery, Tasks: a.Tasks, Doctor: &examiner{Check: a.examine},
		NotMember: a.noMemberError,
	}, server.Options{Logger: opts.Log})
	a.standalone = standalone.New(standalone.Deps{
		Config: cfg, Paths: opts.Paths, Log: opts.Log, Cluster: a, HTTP: a.httpServer,
		API: func(cluster api.Cluster, root api.Access) http.Handler {
			b := server.Standalone{Node: cfg.Node, Cluster: cluster, Access: root, NotMember: a.noMemberError}
			return server.NewStandalone(b, server.Options{Logger: opts.Log})
		},
	})
	return a, nil
}

// run serves the local socket, starts the Member if a membership is stored on disk, and stops both in order when ctx is
// done. Guests keep running.
func (a *Agent) run(ctx context.Context) error {
	ctx, end := context.WithCancel(ctx)
	defer end()
	ln, err := listenUnix(ctx, a.Opts.Paths.APISocket())
	if err != nil {
		return err
	}
	if err := sys.SetSessionNice(os.Getpid(), agentNice); err != nil {
		a.Log.Warn("cannot give the agent CPU priority over guests", "err", err)
	}
	if err := sys.SetTimerSlack(timerSlack); err != nil {
		a.Log.Warn("cannot reduce the agent's idle overhead", "err", err)
	}
	srv := a.httpServer()
	srv.ConnContext = server.LocalConnContext
	served := make(chan error, 1)
	// A create or join must wait until the membership file has been read. Otherwise both that request and this function
	// would start a Member from the file that the request writes.
	a.membershipMu.Lock()
	go func() { served <- srv.Serve(ln) }()
	// This precedes the start of the store, because an interrupted network change may have removed the node's
	// addresses.
	if err := nodenetwork.New(nodenetwork.Deps{Paths: a.Opts.Paths, Tasks: a.Tasks}).Recover(ctx); err != nil {
		a.Log.Error("an interrupted network change is still active", "err", err)
	}
	a.Host.SetVersion(qemu.QEMUVersion(ctx))
	ms, err := nodeconfig.LoadMembership(a.Opts.Paths.Membership())
	a.membershipMu.Unlock()
	endSetup := a.startSetup(ctx)
	if err == nil && ms != nil {
		err = a.startMember(ctx, ms)
	}
	if err != nil {
		endSetup()
		_ = srv.Close()
		a.Log.Debug("local API stopped", "err", <-served)
		return err
	}
	a.wg.Go(func() { a.Host.ProbeAccel(ctx, a.Opts.Paths.State, a.Log) })
	a.Log.Info("agent started", "node", a.nodeName(), "member", ms != nil, "boot", a.BootID, "go", runtime.Version())
	select {
	case <-ctx.Done():
	case err = <-served:
	case err = <-a.fatal:
	}
	a.Tasks.Stop(stoppedError{})
	endSetup()
	a.stopMember()
	stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	_ = srv.Shutdown(stop)
	end()
	a.wg.Wait()
	if err != nil && !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("agent: %w", err)
	}
	return nil
}

// fail stops the agent with an error, unless it is already stopping.
func (a *Agent) fail(err error) {
	select {
	case a.fatal <- err:
	default:
	}
}

// leaseParamsOf returns the lease timings of a cluster. An unknown profile is an error, because the agent must not
// guess.
func (a *Agent) leaseParamsOf(c model.Cluster) (lease.Params, error) {
	p, err := a.Opts.Lease, error(nil)
	if p == (lease.Params{}) {
		p, err = lease.Profile(c.HAProfile)
	}
	if err == nil {
		err = p.Validate()
	}
	if err != nil {
		return p, fmt.Errorf("lease of cluster %s: %w", c.Name, err)
	}
	return p, nil
}

// mounts returns the directories on which the configuration is mounted.
func (a *Agent) mounts() []string {
	p := a.Opts.Paths
	if a.Cfg.Mounts != nil || p.Files == "" {
		return a.Cfg.Mounts
	}
	if p.PVEFiles == "" {
		return []string{p.Files}
	}
	err := configfs.CheckVacant(p.PVEFiles)
	if hasProxmoxVE() {
		err = errors.New("Proxmox VE is installed")
	}
	if err != nil {
		a.Log.Warn("the configuration is not mounted for Proxmox VE's scripts", "dir", p.PVEFiles, "reason", err)
		return []string{p.Files}
	}
	return []string{p.Files, p.PVEFiles}
}

// hasProxmoxVE reports whether Proxmox VE is installed. Even if it is stopped now, it needs its directory and port when
// it starts again.
func hasProxmoxVE() bool {
	_, err := os.Stat("/usr/bin/pmxcfs")
	return err == nil
}

// nodeName returns the node's name in the cluster, or the configured one if it is not a member.
func (a *Agent) nodeName() string {
	if m := a.Current.Load(); m != nil {
		return m.Name
	}
	return a.Cfg.Node
}

// member returns the running Member, or an error if there is none.
func (a *Agent) member() (*Member, error) {
	if m := a.Current.Load(); m != nil {
		return m, nil
	}
	return nil, a.noMemberError()
}

// noMemberError returns the error for a request that needs a running Member.
func (a *Agent) noMemberError() error {
	if err := a.refuseWhileStarting(); err != nil {
		return err
	}
	return a.notInClusterError()
}

// refuseWhileStarting returns an error if a membership is recorded but not running, because the agent is starting or
// stopping. It returns nil for a node without a cluster.
func (a *Agent) refuseWhileStarting() error {
	ms, err := nodeconfig.LoadMembership(a.Opts.Paths.Membership())
	if err != nil {
		return fmt.Errorf("read this node's membership: %w", err)
	}
	if ms != nil {
		if err := storeStartError(a.Opts.Paths); err != nil {
			return err
		}
		return model.Errorf(model.ErrUnavailable,
			"this node is a member of cluster %s, but its agent is starting or stopping; retry later", ms.Cluster.Name)
	}
	return nil
}

// stoppedError cancels the running tasks when the agent stops. It wraps qemumigrate.ErrAbandoned for migrations.
type stoppedError struct{}

func (stoppedError) Error() string { return "the agent was stopped" }
func (stoppedError) Unwrap() error { return qemumigrate.ErrAbandoned }
