// Package testbed gives experiments a cluster, guests, probes (clients that measure a guest from outside) and faults,
// either in the lab (a test cluster in namespaces on this machine) or on the user's own hardware.
//
// It knows no experiment and judges nothing. It measures from outside: it uses the public API, and prefers the probes
// where both could provide a value. All times count from the start of the [Recorder].
//
// Invariant: after [Testbed.Close], no guest, file, process or fault of the study is left. Start reading with [Testbed]
// and [Site].
package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/result"
)

// The timeouts only end hangs.
const (
	requestTimeout = 30 * time.Second
	// stepTimeout is for steps that take seconds, or a minute on a busy machine without KVM.
	stepTimeout = 3 * time.Minute
	// longTimeout covers the copy of a cloud image, its first boot without KVM, and the boot of a server.
	longTimeout  = 15 * time.Minute
	pollInterval = 100 * time.Millisecond
)

// Site is where a study runs: a [Lab] or a [Cluster].
type Site interface {
	// Storages returns the site's storages. The first is used by the experiments that do not compare storages.
	Storages() []result.Storage
	// FenceMethods are those whose recovery can be measured.
	FenceMethods() []string
	// Check returns an error if an experiment cannot run here.
	Check(result.Spec) error

	machines
	guestPlacement
	faults
}

// machines starts and reaches a site.
type machines interface {
	// start returns the cluster's members once their API responds.
	start(context.Context, *Testbed) ([]model.Node, error)
	stop(context.Context) error
	api(node string) *client.Client
	// command runs `sauh args...` in a network from which the guests are reachable.
	command(ctx context.Context, args ...string) *exec.Cmd
	// dial opens a TCP connection from that network.
	dial(ctx context.Context, address string) (net.Conn, error)
	usage(ctx context.Context, node string) (Usage, error)
	saveLogs(ctx context.Context, dir string) error
}

// guestPlacement decides where and how guests are created.
type guestPlacement interface {
	prepareStorage(ctx context.Context, name string) (volume, error)
	identity(slot int) identity
	// guestNodes returns the node that faults should hit (home), and another node that can run the guest (away).
	guestNodes(api.ClusterStatus) (home, away string)
}

// faults takes nodes and links away and brings them back.
type faults interface {
	setFencing(ctx context.Context, method string) error
	// inject returns the moment at which the fault took effect.
	inject(ctx context.Context, fault result.Fault, g *Guest, nodes []string) (time.Duration, error)
	// repair undoes all faults. It is idempotent and does not wait for the cluster.
	repair(context.Context) error
	// restarted returns where and when the guest was started again after a fault.
	restarted(
		ctx context.Context, g *Guest, failed string, since time.Duration,
	) (node string, at time.Duration, ok bool)
}

// volume describes a storage and how to create a disk on it.
type volume struct {
	result.Storage
	id, format string // id is the name in storage.cfg; format may be ""
	// uploadStorage is a storage to which images can be uploaded.
	uploadStorage string
	// templateStorage is a storage to which container templates can be uploaded, or "".
	templateStorage string
	// allowsContainers is set if the storage accepts container volumes. It is used only on the user's cluster.
	allowsContainers bool
	// freeBytes is the lesser of the two nodes' free space, on the user's cluster.
	freeBytes int64
}

// identity is a guest's ID and network settings.
type identity struct {
	id      model.VMID
	address netip.Prefix
	gateway netip.Addr
	// network is the end of the NIC's option, such as "bridge=vmbr0".
	network string
}

// Config says what a Testbed runs on and where it writes.
type Config struct {
	Site Site
	// StudyID marks the guests and uploaded files.
	StudyID string
	// GuestBinary is the path of sauh-guest, and Image that of a cloud image or "".
	GuestBinary, Image string
	// Out gets the directories probes and logs.
	Out      string
	Recorder *Recorder
	// Logf prints a line of progress.
	Logf func(format string, args ...any)
}

// Testbed is a running site with the study's guests. Its methods are not safe for concurrent use.
type Testbed struct {
	Config
	lab      *Lab // nil on the user's cluster
	members  []model.Node
	guests   map[int]*Guest // by slot
	volumes  map[string]volume
	baseline *baselineVM
	fencing  string
	// pendingCleanup holds the study's guests whose removal has begun, and which may still have volumes.
	pendingCleanup map[model.VMID]bool
	// probeImage is the path of the probe guest's image, once it is built.
	probeImage string
	// localFilesGuestCount is the number of LocalFilesGuests created so far.
	localFilesGuestCount model.VMID

	backgroundCtx context.Context
	cancel        context.CancelFunc
	wg            sync.WaitGroup
}

// Open starts the site and waits until its cluster is healthy. The caller closes the Testbed, even after an error.
func Open(ctx context.Context, c Config) (*Testbed, error) {
	b := &Testbed{
		Config: c, guests: map[int]*Guest{}, volumes: map[string]volume{}, pendingCleanup: map[model.VMID]bool{},
	}
	b.lab, _ = c.Site.(*Lab)
	b.backgroundCtx, b.cancel = context.WithCancel(context.WithoutCancel(ctx))
	err := os.MkdirAll(filepath.Join(c.Out, "probes"), 0o755)
	if err != nil {
		return b, err
	}
	if b.members, err = c.Site.start(ctx, b); err != nil {
		return b, err
	}
	if cluster, ok := c.Site.(*Cluster); ok {
		if err := b.removeOwnGuests(ctx); err != nil { // left by a run that was killed
			return b, err
		}
		if err := cluster.checkAddressAndPickID(ctx); err != nil {
			return b, err
		}
	}
	if err := b.awaitHealthy(ctx, stepTimeout); err != nil {
		return b, err
	}
	b.Recorder.setNodes(b.Nodes())
	b.wg.Go(func() { b.pollQuorum(b.backgroundCtx) })
	return b, nil
}

// Close undoes the faults, removes the guests, saves the nodes' logs and stops the site. It works after ctx is done.
func (b *Testbed) Close(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	b.cancel()
	b.wg.Wait()
	var errs []error
	if b.lab == nil && b.members != nil {
		if errs = append(errs, b.Site.repair(ctx)); errs[0] == nil && b.Recorder.faultOpen() {
			b.Logf("waiting for all nodes to return")
			errs = append(errs, b.awaitHealthy(ctx, stepTimeout))
		}
		errs = append(errs, b.removeOwnGuests(ctx))
	}
	b.Recorder.closeWindow()
	if err := b.Site.saveLogs(ctx, filepath.Join(b.Out, "logs")); err != nil {
		b.Recorder.Warn("save the logs of the nodes", err)
	}
	return errors.Join(append(errs, b.Site.stop(ctx))...)
}

// Reset undoes the faults and removes the guests, so that the next trial starts from a known state.
func (b *Testbed) Reset(ctx context.Context) error {
	if _, err := b.Repair(ctx); err != nil {
		return err
	}
	return b.RemoveGuests(ctx)
}

// Now is the time since the recorder started.
func (b *Testbed) Now() time.Duration { return b.Recorder.now() }

// Nodes returns the names of all members.
func (b *Testbed) Nodes() []string {
	var names []string
	for _, n := range b.members {
		names = append(names, n.Name)
	}
	return names
}

// Others returns all nodes but one.
func (b *Testbed) Others(node string) []string {
	return slices.DeleteFunc(b.Nodes(), func(n string) bool { return n == node })
}

// API returns the client for a node's own agent. It is valid until the node boots again.
func (b *Testbed) API(node string) *client.Client { return b.Site.api(node) }

// anyAPI returns the client of a reachable node. It is for requests outside faults, and for the cleanup after a node
// has failed to return.
func (b *Testbed) anyAPI() *client.Client { return b.API(b.reachable()[0].Name) }

// reachable returns the members, except for those of the user's cluster whose fault is not repaired.
func (b *Testbed) reachable() []model.Node {
	c, ok := b.Site.(*Cluster)
	return slices.DeleteFunc(slices.Clone(b.members), func(n model.Node) bool {
		return ok && slices.Contains(c.faulty, n.Name)
	})
}

func (b *Testbed) status(ctx context.Context, node string) (api.ClusterStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return b.API(node).ClusterStatus(ctx)
}

// Describe records the cluster and its nodes in env.
func (b *Testbed) Describe(ctx context.Context, env *result.Environment) error {
	st, err := b.status(ctx, b.members[0].Name)
	if err != nil {
		return err
	}
	env.Cluster, env.Nodes = st.Name, nil
	for _, n := range st.Nodes {
		info, err := b.API(n.Name).NodeInfo(ctx, client.LocalNode)
		if err != nil {
			return fmt.Errorf("describe %s: %w", n.Name, err)
		}
		env.Nodes = append(env.Nodes, result.Node{
			Name: n.Name, Management: n.Mgmt, Cluster: n.Cluster, Witness: n.Witness, CPU: info.Machine.CPUModel,
			Cores: info.CPUs, MemoryMiB: info.MemoryTotal >> 20, Kernel: info.Machine.Kernel, Sauh: info.Version,
			QEMU: info.QEMU, LXC: info.LXC, Accel: info.Accel,
		})
		if !n.Witness {
			env.Host.QEMU, env.Host.Accel = info.QEMU, info.Accel
		}
	}
	if c, ok := b.Site.(*Cluster); ok {
		env.FenceMethods = c.fenceMethods
	}
	return nil
}

// DescribeStorages records the settings of the storages that have been used.
func (b *Testbed) DescribeStorages(env *result.Environment) {
	for i, s := range env.Storages {
		if v, ok := b.volumes[s.Name]; ok {
			env.Storages[i] = v.Storage
		}
	}
}

// LogDirs returns the directories to which the lab's nodes log.
func (b *Testbed) LogDirs() (dirs []string) {
	for _, n := range b.Nodes() {
		dirs = append(dirs, b.lab.lab.Log(n))
	}
	return dirs
}

// Await polls check until it returns nil. The error after the timeout has the last reason.
func Await(ctx context.Context, what string, timeout time.Duration, check func(context.Context) error) error {
	timeoutCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var reason error
	for {
		err := check(timeoutCtx)
		if err == nil {
			return nil
		}
		if reason == nil || timeoutCtx.Err() == nil { // a cancelled attempt is less informative than the previous one
			reason = err
		}
		if wait.Sleep(timeoutCtx, pollInterval) {
			continue
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return fmt.Errorf("waiting for %s: timed out after %s: %w", what, timeout, reason)
	}
}

// every calls f at once and then at an interval, until the returned function is called or the Testbed is closed. That
// function waits for f, and is idempotent.
func (b *Testbed) every(interval time.Duration, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(b.backgroundCtx)
	done := make(chan struct{})
	b.wg.Go(func() {
		defer close(done)
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for ctx.Err() == nil {
			f(ctx)
			select {
			case <-ctx.Done():
			case <-tick.C:
			}
		}
	})
	return func() { cancel(); <-done }
}
