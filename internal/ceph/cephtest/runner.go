package cephtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// Host is where a node's programs run: this machine, or a node's namespaces on it.
type Host interface {
	// Output runs a program, waits for it and returns its standard output.
	Output(ctx context.Context, argv ...string) ([]byte, error)
	// Start starts a long-running program, and appends its output to the file log.
	Start(log string, argv ...string) (Process, error)
}

// Process is a process started by a Host.
type Process interface {
	// Kill kills the process, if it is still running, and waits for it to exit.
	Kill()
}

// Runner runs a cluster's daemons. Its methods may be called concurrently for different nodes.
type Runner struct {
	Cluster
	host func(Node) Host

	mu      sync.Mutex
	running map[string]Process // by the daemon's name; guarded by mu
}

// NewRunner returns a runner that has started nothing yet. host selects where a node's programs run; nil means this
// machine.
func NewRunner(c Cluster, host func(Node) Host) *Runner {
	if host == nil {
		host = func(Node) Host { return Local{} }
	}
	return &Runner{Cluster: c, host: host, running: map[string]Process{}}
}

// Create writes a node's configuration and keys, and initializes its daemons. It fails without writing anything if the
// node already exists.
func (r *Runner) Create(ctx context.Context, n Node) error {
	if _, err := os.Stat(n.Conf()); err == nil {
		return fmt.Errorf("create Ceph node %s: it already exists in %s", n.Name, n.Dir)
	}
	for _, d := range r.Daemons(n) {
		if err := os.MkdirAll(d.Dir(), 0o700); err != nil {
			return err
		}
	}
	// The keys grant full access, so only root may read them.
	if err := errors.Join(os.WriteFile(n.Conf(), []byte(r.Text(n)), 0o644),
		os.WriteFile(n.Keyring(), []byte(r.keys), 0o600)); err != nil {
		return err
	}
	if err := daemons.WritePythonPath(n.pythonPath()); err != nil {
		return err
	}
	commands := [][]string{r.monmapCommand(n.monmap())}
	for _, d := range r.Daemons(n) {
		if argv := d.Create(); argv != nil {
			commands = append(commands, argv)
		}
	}
	for _, argv := range commands {
		if _, err := r.host(n).Output(ctx, argv...); err != nil {
			return fmt.Errorf("create Ceph node %s: %w", n.Name, err)
		}
	}
	return nil
}

// Start starts a daemon unless it is running. A second instance would take over the first one's files.
func (r *Runner) Start(d Daemon) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.running[d.Name()] != nil {
		return nil
	}
	p, err := r.host(d.node).Start(filepath.Join(d.node.Dir, d.Name()+".out"), d.Run()...)
	if err != nil {
		return fmt.Errorf("start %s: %w", d.Name(), err)
	}
	r.running[d.Name()] = p
	return nil
}

// Stop kills a daemon, as a node failure would. That is the fastest way to stop Ceph, and loses no acknowledged data.
func (r *Runner) Stop(d Daemon) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.running[d.Name()]; p != nil {
		p.Kill()
	}
	delete(r.running, d.Name())
}

// Destroy stops a node's daemons and removes their data.
func (r *Runner) Destroy(n Node) error {
	for _, d := range r.Daemons(n) {
		r.Stop(d)
	}
	return os.RemoveAll(n.Dir)
}

// Up creates a new cluster on all nodes and starts it. See Await.
func (r *Runner) Up(ctx context.Context) error {
	if err := each(r.Nodes, func(n Node) error { return r.Create(ctx, n) }); err != nil {
		return err
	}
	return r.StartNew(ctx)
}

// StartNew starts a cluster for the first time, after Create for each node. It returns when the OSDs are registered and
// all daemons are started.
func (r *Runner) StartNew(ctx context.Context) error {
	if err := r.startAll("mon"); err != nil {
		return err
	}
	// Register the OSDs first, because an unknown OSD exits. Disable disk health monitoring, which would create a pool.
	commands := [][]string{{"config", "set", "mgr", "mgr/devicehealth/enable_monitoring", "false", "--force"}}
	for _, n := range r.Nodes {
		for _, o := range n.OSDs {
			commands = append(commands, []string{"osd", "new", o.UUID, strconv.Itoa(o.ID)})
		}
	}
	if err := r.commands(ctx, commands...); err != nil {
		return err
	}
	return errors.Join(r.startAll("osd"), r.startAll("mgr"))
}

// commands runs several commands concurrently.
func (r *Runner) commands(ctx context.Context, commands ...[]string) error {
	return each(commands, func(c []string) error {
		_, err := r.Command(ctx, c...)
		return err
	})
}

func (r *Runner) startAll(kind string) error {
	return each(r.Nodes, func(n Node) error {
		for _, d := range r.Daemons(n) {
			if d.Kind != kind {
				continue
			}
			if err := r.Start(d); err != nil {
				return err
			}
		}
		return nil
	})
}

// each calls f for all elements concurrently.
func each[T any](all []T, f func(T) error) error {
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, x := range all {
		wg.Go(func() { errs[i] = f(x) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// commandTimeout bounds a command, which would wait forever without a quorum.
const commandTimeout = 30 * time.Second

// Command runs a `ceph` command on the first node and returns its JSON output.
func (r *Runner) Command(ctx context.Context, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	n := r.Nodes[0]
	return r.host(n).Output(ctx, append([]string{"ceph", "-c", n.Conf(), "--format", "json"}, args...)...)
}

// Status returns the cluster's status.
func (r *Runner) Status(ctx context.Context) (ceph.Status, error) {
	out, err := r.Command(ctx, "status")
	if err != nil {
		return ceph.Status{}, err
	}
	return ceph.ParseStatus(out)
}

// Await polls the cluster's status until ok returns true or ctx ends.
func (r *Runner) Await(ctx context.Context, ok func(ceph.Status) bool) error {
	last := "nothing"
	for {
		s, err := r.Status(ctx)
		if err == nil && ok(s) {
			return nil
		} else if err == nil {
			last = s.String()
		}
		if !wait.Sleep(ctx, 200*time.Millisecond) {
			return fmt.Errorf("await Ceph: %w: last status: %s", ctx.Err(), last)
		}
	}
}

// Pool describes a pool for RBD images.
type Pool struct {
	Name    string
	PGs     int // a power of 2; about 100 per OSD across all pools
	Size    int // replicas
	MinSize int // minimum replicas for writes
}

// CreatePool creates a pool. It is idempotent.
func (r *Runner) CreatePool(ctx context.Context, p Pool) error {
	pgs := strconv.Itoa(p.PGs)
	err := r.commands(ctx, []string{
		"osd", "pool", "create", p.Name, pgs, pgs, "replicated", "--size", strconv.Itoa(p.Size),
	})
	if err == nil {
		err = r.commands(ctx, []string{"osd", "pool", "set", p.Name, "min_size", strconv.Itoa(p.MinSize)}, []string{
			"osd", "pool", "application", "enable", p.Name, "rbd",
		})
	}
	if err != nil {
		return fmt.Errorf("create pool %s: %w", p.Name, err)
	}
	return nil
}

// Local is this machine as a Host.
type Local struct{}

// Output implements Host.
func (Local) Output(ctx context.Context, argv ...string) ([]byte, error) {
	return sys.Output(ctx, argv...)
}
