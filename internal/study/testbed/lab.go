package testbed

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Lab is a site of three nodes in namespaces on this machine. Each start creates it from scratch.
type Lab struct {
	name     string
	keep     bool
	backends []provision.Backend

	testbed *Testbed
	lab     *lab.Lab
	faulty  []string       // nodes with a fault
	hung    map[string]int // the number of boots of each hung node
	// namespace is the path of the network namespace from which the guests are reachable.
	namespace string

	refreshing sync.Mutex

	mu    sync.Mutex
	nodes map[string]labNode
}

// labNode reaches a node's agent (Sauh's per-node daemon) through the node's init process, whose PID changes with each
// boot.
type labNode struct {
	pid    int
	client *client.Client
}

// zfsSync names the storage that uses the ZFS back end's pools with a synchronous replication job.
const zfsSync = "zfs" + result.SyncSuffix

// LabStorages are the names that NewLab accepts.
func LabStorages() []string { return []string{"dir", "local", "zfs", zfsSync, "nfs", "ceph"} }

// NewLab prepares a lab with the shared directory and the named storages. With keep, it is left running at the end.
func NewLab(name string, storages []string, keep bool) (*Lab, error) {
	for _, s := range storages {
		if !slices.Contains(LabStorages(), s) {
			return nil, model.Invalidf("storage", "the lab has no storage %q: use %s",
				s, strings.Join(LabStorages(), ", "))
		}
	}
	l := &Lab{name: name, keep: keep}
	all := append(provision.Backends(), provision.Backend{
		Name: "local", Storage: "own", Type: "dir", Format: "qcow2", Add: addLocal,
	})
	all[0].Format = "raw" // like the disk of the baseline VM
	named := func(name string) provision.Backend {
		return all[slices.IndexFunc(all, func(b provision.Backend) bool { return b.Name == name })]
	}
	synchronous := named("zfs")
	// qemu-storage-daemon writes the replica. The kernel truncates its name.
	synchronous.Name, synchronous.Daemons = zfsSync, append(synchronous.Daemons, "qemu-storage-da")
	all = append(all, synchronous)
	// Ceph is last, because its daemons would take CPU time from the experiments after it.
	for _, s := range LabStorages() {
		if s == "dir" || slices.Contains(storages, s) {
			l.backends = append(l.backends, named(s))
		}
	}
	return l, nil
}

func addLocal(ctx context.Context, _ *lab.Lab, c *client.Client) error {
	return c.AddStorage(ctx, "own", map[string]string{
		"type": "dir", "path": lab.LocalPath, "content": "images,rootdir",
	})
}

// Storages implements Site.
func (l *Lab) Storages() []result.Storage {
	var all []result.Storage
	for _, b := range l.backends {
		all = append(all, result.Storage{
			Name: b.Name, Type: b.Type, Shared: !b.Replicated && b.Name != "local",
			Replicated: b.Replicated, Synchronous: b.Name == zfsSync,
		})
	}
	return all
}

// FenceMethods implements Site.
func (l *Lab) FenceMethods() []string {
	return []string{result.FenceLease, pveconf.FenceRedfish, pveconf.FenceIPMI, cephFencing}
}

// Check implements Site.
func (l *Lab) Check(s result.Spec) error {
	programs := l.backend(s.Storage).Programs
	if s.Fencing == pveconf.FenceIPMI {
		programs = append(programs, provision.Program{Name: "ipmi_sim", Package: "openipmi"})
	}
	if _, err := sys.DefaultKSM.Read(); err != nil && s.Kind == result.KSM {
		return errors.New("this machine's kernel has no KSM")
	}
	if err := provision.CheckContainers(); err != nil && s.Container {
		return err
	}
	return provision.CheckPrograms(programs...)
}

func (l *Lab) backend(name string) provision.Backend {
	return l.backends[slices.IndexFunc(l.backends, func(b provision.Backend) bool { return b.Name == name })]
}

// CheckHost says why this machine cannot run a study in the lab.
func CheckHost(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return errors.New("the lab requires root privileges: use sudo")
	}
	if err := provision.CheckPrograms(provision.LabPrograms()...); err != nil {
		return err
	}
	_, err := qemu.RequireSupported(ctx, qemu.Binary)
	return err
}

// Lock keeps a second study from removing this lab. An abstract socket is released with its process.
func (l *Lab) Lock(ctx context.Context) (io.Closer, error) {
	var lc net.ListenConfig
	lock, err := lc.Listen(ctx, "unix", fmt.Sprintf("@sauh-study-%.40s", l.name))
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, model.Errorf(model.ErrConflict,
			"another run is using lab %s: wait for it, or choose another --name", l.name)
	}
	return lock, err
}

func (l *Lab) start(ctx context.Context, b *Testbed) (members []model.Node, err error) {
	l.testbed, l.lab, l.faulty, l.hung, l.nodes = b, nil, nil, map[string]int{}, map[string]labNode{}
	b.Logf("starting the three-node lab %s", l.name)
	if _, err := lab.Down(ctx, l.name, false); err != nil { // remove the lab of a run that was killed or used --keep
		return nil, err
	}
	if l.lab, err = lab.Up(ctx, lab.Config{Name: l.name}); err != nil {
		return nil, err
	}
	st, err := l.refresh(ctx)
	if err != nil {
		return nil, err
	}
	l.namespace = fmt.Sprintf("/proc/%d/ns/net", st.PID)
	meters := map[string]*meter{}
	b.every(time.Second, func(ctx context.Context) { l.recordLoad(ctx, meters) })
	for i := range lab.DefaultNodes {
		node := lab.NodeName(i + 1)
		if err := Await(ctx, node+" to join the cluster", stepTimeout, func(ctx context.Context) error {
			return l.join(ctx, node)
		}); err != nil {
			return nil, err
		}
		members = append(members, model.Node{
			Name: node, Mgmt: lab.MgmtAddress(i + 1), Cluster: lab.ClusterAddress(i + 1),
		})
	}
	return members, nil
}

// join creates the cluster on the first node, and adds any other to it. It is idempotent.
func (l *Lab) join(ctx context.Context, node string) error {
	first := lab.NodeName(1)
	if info, err := l.api(node).NodeInfo(ctx, client.LocalNode); err != nil || info.ClusterMember {
		return err
	}
	if node == first {
		return l.api(node).CreateCluster(ctx, api.CreateClusterRequest{Name: "study"})
	}
	key, err := l.api(first).ClusterKey(ctx, stepTimeout)
	if err != nil {
		return err
	}
	return l.api(node).Join(ctx, key.Key, "")
}

func (l *Lab) stop(ctx context.Context) error {
	for _, n := range l.nodes {
		n.client.Close()
	}
	if l.lab == nil {
		return nil
	}
	if l.keep {
		command := os.Args[0] + " lab --name " + l.name
		l.testbed.Logf("the lab is still running: inspect it with `%[1]s status` or `%[1]s exec n1 -- sauh vm list`, "+
			"and remove it with `%[1]s down`", command)
		return nil
	}
	if _, err := l.lab.Down(ctx, false); err != nil {
		return fmt.Errorf("remove the lab: %w", err)
	}
	return nil
}

// refresh reads the lab's status, and creates a new API client for each node that has booted since the last call.
func (l *Lab) refresh(ctx context.Context) (lab.Status, error) {
	l.refreshing.Lock() // an older status must not replace a newer one
	defer l.refreshing.Unlock()
	st, err := l.lab.Status(ctx)
	if err != nil {
		return st, fmt.Errorf("read the lab's status: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range st.Nodes {
		old, known := l.nodes[n.Node]
		if known && old.pid == n.PID {
			continue
		} else if known {
			old.client.Close()
		}
		l.nodes[n.Node] = labNode{
			n.PID, client.New(client.Options{Socket: fmt.Sprintf("/proc/%d/root%s", n.PID, client.DefaultSocket)}),
		}
	}
	return st, nil
}

func (l *Lab) node(name string) labNode {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.nodes[name]
}

// api uses the node's local socket, so a request needs no network that a fault may have cut.
func (l *Lab) api(node string) *client.Client { return l.node(node).client }

// path is where this machine sees a file of a node.
func (l *Lab) path(node, file string) string {
	return fmt.Sprintf("/proc/%d/root%s", l.node(node).pid, file)
}

func (l *Lab) command(ctx context.Context, args ...string) *exec.Cmd {
	return l.lab.Exec(ctx, lab.SupervisorName, append([]string{"sauh"}, args...)...)
}

// dial temporarily moves its own thread into the lab's network namespace; for a numeric address, the dialer creates the
// socket on that thread. sys.InNamespaces cannot be used, because it ends the thread, which sends the parent-death
// signal to any probe that was started from it.
func (l *Lab) dial(ctx context.Context, address string) (net.Conn, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	own, ownErr := os.Open("/proc/thread-self/ns/net")
	other, otherErr := os.Open(l.namespace)
	defer sys.CloseAll([]*os.File{own, other})
	if err := cmp.Or(ownErr, otherErr); err != nil {
		return nil, err
	}
	if err := unix.Setns(int(other.Fd()), unix.CLONE_NEWNET); err != nil {
		return nil, fmt.Errorf("enter the lab's network: %w", err)
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp4", address)
	if unix.Setns(int(own.Fd()), unix.CLONE_NEWNET) != nil {
		runtime.LockOSThread() // no other goroutine may inherit the lab's network
	}
	return conn, err
}

// run runs a program in a node.
func (l *Lab) run(ctx context.Context, node string, argv ...string) error {
	if out, err := l.lab.Exec(ctx, node, argv...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s on %s: %w: %s", argv[0], node, err, bytes.TrimSpace(out))
	}
	return nil
}

// saveLogs copies each node's logs to dir/NODE, or to dir/NODE.2 and so on if the lab was started again.
func (l *Lab) saveLogs(_ context.Context, dir string) error {
	var errs []error
	for node := range l.nodes {
		errs = append(errs, os.CopyFS(freeName(filepath.Join(dir, node)), os.DirFS(l.lab.Log(node))))
	}
	return errors.Join(errs...)
}

func freeName(path string) string {
	name := path
	for n := 2; ; n++ {
		if _, err := os.Lstat(name); err != nil {
			return name
		}
		name = path + "." + strconv.Itoa(n)
	}
}

func (l *Lab) prepareStorage(ctx context.Context, name string) (volume, error) {
	all := l.Storages()
	b, staging := l.backend(name), l.backends[0]
	v := volume{
		Storage: all[slices.IndexFunc(all, func(s result.Storage) bool { return s.Name == name })],
		id:      b.Storage, format: b.Format, uploadStorage: staging.Storage, templateStorage: staging.Storage,
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	c := l.api(lab.NodeName(1))
	for _, b := range []provision.Backend{staging, b} {
		find := func(ctx context.Context, c *client.Client) error {
			list, err := c.Storages(ctx, client.LocalNode)
			i := slices.IndexFunc(list, func(s api.StorageInfo) bool { return s.Storage == b.Storage })
			if i < 0 {
				return cmp.Or(err, model.ErrNotFound)
			}
			if v.Options = publicOptions(list[i].Keys); !list[i].Active {
				return errors.New(list[i].Reason)
			}
			return nil
		}
		if errors.Is(find(ctx, c), model.ErrNotFound) {
			l.testbed.Logf("setting up storage %s", b.Name)
			if b.Serve != nil {
				if err := b.Serve(ctx, l.lab); err != nil {
					return v, err
				}
			}
			if err := b.Add(ctx, l.lab, c); err != nil {
				return v, err
			}
			l.testbed.fencing = "" // `sauh ceph setup` adds a fence method
		}
		for _, n := range l.testbed.Nodes() {
			if err := Await(ctx, "storage "+b.Storage+" on "+n, stepTimeout, func(ctx context.Context) error {
				return find(ctx, l.api(n))
			}); err != nil {
				return v, err
			}
		}
	}
	return v, nil
}

// publicOptions keeps the settings of a storage that describe it and may appear in a report.
func publicOptions(keys map[string]string) map[string]string {
	options := map[string]string{}
	for _, key := range []string{
		"path", "pool", "server", "export", "client", "options", "sparse", "blocksize", "vgname", "late-writes",
	} {
		if keys[key] != "" {
			options[key] = keys[key]
		}
	}
	return options
}

func (l *Lab) identity(slot int) identity {
	id := model.VMID(100 + slot)
	return identity{
		id: id, address: netip.MustParsePrefix("10.10.1." + id.String() + "/24"),
		gateway: netip.MustParseAddr(lab.SupervisorAddress), network: "bridge=vmbr0",
	}
}

// guestNodes prefers nodes that are neither etcd leader nor HA manager.
func (l *Lab) guestNodes(st api.ClusterStatus) (home, away string) {
	nodes := l.testbed.Nodes()
	rank := func(n string) int { return slices.Index([]string{st.Manager, st.Leader}, n) }
	slices.Reverse(nodes)
	slices.SortStableFunc(nodes, func(a, b string) int { return rank(a) - rank(b) })
	return nodes[0], nodes[1]
}
