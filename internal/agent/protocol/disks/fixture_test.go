package disks_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// fixture runs the service on real storages and real QEMUs, with the configurations in memory. Its guests run only
// their firmware.
type fixture struct {
	*disks.Service
	t        *testing.T
	dir      string
	cgroups  string
	storages map[string]storage.Driver

	mu      sync.Mutex
	files   map[model.VMID]string
	running map[model.VMID]*qemu.Process
	// beforeWrite is called before each write of a configuration.
	beforeWrite func(what string) error
	// crashAt is the write before or after which the agent (the per-node daemon) crashes once, such as "before record
	// the new virtio0 volume".
	crashAt string
}

func (b *fixture) userOf(volume string, except model.VMID) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	for id, text := range b.files {
		if id != except && strings.Contains(text, volume) {
			return "a disk of guest " + id.String()
		}
	}
	return ""
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	testutil.NeedQEMU(t)
	for _, program := range []string{qemu.Binary, "qemu-img", "qemu-io"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs " + program)
		}
	}
	root, err := os.MkdirTemp("", "sauh-disks-") // t.TempDir is too long for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	b := &fixture{
		t: t, dir: root, cgroups: cgroupRoot(t), storages: map[string]storage.Driver{}, files: map[model.VMID]string{},
		running: map[model.VMID]*qemu.Process{},
	}
	t.Cleanup(func() {
		b.stopAll()
		if err := os.RemoveAll(root); err != nil {
			t.Error(err)
		}
	})
	if err := os.Chmod(root, 0o711); err != nil {
		t.Fatal(err)
	}
	content := []string{storage.Images, storage.RootDir}
	for _, name := range []string{"nas", "fast"} {
		path := filepath.Join(root, name)
		if err := os.Mkdir(path, 0o755); err != nil {
			t.Fatal(err)
		}
		if b.storages[name], err = dir.New(dir.Config{
			Name: name, Path: path, Shared: name == "nas", Content: content,
		}); err != nil {
			t.Fatal(err)
		}
	}
	n := 0
	b.Service = &disks.Service{
		Files: b, Guests: b, ScratchDir: filepath.Join(root, "scratch"),
		Storage: func(name string) (storage.Driver, error) {
			if d := b.storages[name]; d != nil {
				return d, nil
			}
			return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
		},
		Unresponsive: func(context.Context, []string) []string { return nil },
		Arbiters:     new(arbiter.Guests),
		Shared:       func(name string) bool { return name == "nas" },
		UserOf:       b.userOf,
		Now:          func() time.Time { return time.Unix(1767323045, 0) },
		NewUUID:      func() string { n++; return fmt.Sprintf("00000000-0000-0000-0000-%012d", n) },
		NewMAC:       func() string { n++; return fmt.Sprintf("BC:24:11:00:00:%02X", n) },
	}
	return b
}

func cgroupRoot(t *testing.T) string {
	t.Helper()
	root, err := sys.Cgroup2Root()
	if err != nil {
		t.Skipf("needs cgroup v2: %v", err)
	}
	return root
}

// guest creates a guest with a disk of 1 MiB on the storage nas for each format. The first bytes of each are 1.
func (b *fixture) guest(id model.VMID, formats ...storage.Format) {
	b.t.Helper()
	text := "memory: 32\nname: web\nnet0: virtio=BC:24:11:00:00:AA,bridge=vmbr0\n"
	for i, f := range formats {
		v, err := b.storages["nas"].Allocate(b.t.Context(), storage.Allocation{VMID: id, Format: f, Size: 1 << 20})
		if err != nil {
			b.t.Fatal(err)
		}
		text += fmt.Sprintf("virtio%d: %s,size=1M\n", i, v.ID)
	}
	b.mu.Lock()
	b.files[id] = text
	b.mu.Unlock()
	b.write(id, 1)
}

// conf returns a guest's current configuration.
func (b *fixture) conf(id model.VMID) *pveconf.Guest {
	b.t.Helper()
	conf, err := b.Read(b.t.Context(), id)
	if err != nil {
		b.t.Fatal(err)
	}
	return conf
}

func (b *fixture) path(volume string) (string, storage.Format) {
	b.t.Helper()
	name, _, _ := strings.Cut(volume, ":")
	image, err := b.storages[name].Attach(b.t.Context(), volume)
	if err != nil {
		b.t.Fatal(err)
	}
	return image.Path, image.Format
}

// write fills the beginning of each disk with a byte, as the guest would.
func (b *fixture) write(id model.VMID, value int) {
	b.t.Helper()
	for i, d := range b.conf(id).OwnDisks() {
		command := fmt.Sprintf("write -P %d 0 64k", value+i)
		if p := b.process(id); p != nil {
			var out string
			err := p.Execute(b.t.Context(), "human-monitor-command", map[string]string{
				"command-line": fmt.Sprintf("qemu-io -d /machine/peripheral/%s/virtio-backend %q", d.Key, command),
			}, &out)
			if err != nil || out != "" { // qemu-io reports the write on its standard output
				b.t.Fatalf("%s: %s %v", d.Key, out, err)
			}
			continue
		}
		path, format := b.path(d.Value)
		b.io(path, format, command)
	}
}

func (b *fixture) io(path string, format storage.Format, command string) {
	b.t.Helper()
	out, err := exec.CommandContext(b.t.Context(), "qemu-io", "-f", string(format), "-c", command,
		path).CombinedOutput()
	if err != nil || strings.Contains(string(out), "failed") {
		b.t.Errorf("%s of %s: %s %v", command, path, out, err)
	}
}

// wantContent checks that each disk begins with the byte value, as write leaves it. The guest must be stopped.
func (b *fixture) wantContent(id model.VMID, value int) {
	b.t.Helper()
	for i, d := range b.conf(id).OwnDisks() {
		path, format := b.path(d.Value)
		b.io(path, format, fmt.Sprintf("read -P %d 0 64k", value+i))
	}
}

func (b *fixture) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *fixture) process(id model.VMID) *qemu.Process {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.running[id]
}

// start boots a guest.
func (b *fixture) start(id model.VMID) {
	b.t.Helper()
	b.must(b.Start(b.t.Context(), id, nil, b.t.Logf))
}

// adopt reattaches to a running guest, as a restarted agent does.
func (b *fixture) adopt(id model.VMID) {
	b.t.Helper()
	b.must(b.process(id).Close())
	p, err := qemu.Adopt(b.t.Context(), filepath.Join(b.dir, "run"), id)
	b.must(err)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.running[id] = p
}

// stop stops a guest as a user would.
func (b *fixture) stop(id model.VMID) {
	b.t.Helper()
	b.must(runningProcess{b, id, b.process(id)}.End(b.t.Context()))
}

func (b *fixture) stopAll() {
	b.mu.Lock()
	defer b.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, p := range b.running {
		if err := errors.Join(p.Kill(ctx), p.Cleanup(), p.Close()); err != nil {
			b.t.Error(err)
		}
	}
}

// Read implements disks.Files.
func (b *fixture) Read(_ context.Context, id model.VMID) (*pveconf.Guest, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	text, ok := b.files[id]
	if !ok {
		return nil, model.Errorf(model.ErrNotFound, "no guest %s", id)
	}
	if id >= firstContainer && b.Containers != nil {
		return pveconf.ParseContainer([]byte(text))
	}
	return pveconf.ParseGuest([]byte(text))
}

// Edit implements disks.Files.
func (b *fixture) Edit(ctx context.Context, id model.VMID, what string, f func(*pveconf.Guest) error) error {
	b.maybeCrash("before " + what)
	defer b.maybeCrash("after " + what)
	if b.beforeWrite != nil {
		if err := b.beforeWrite(what); err != nil {
			return err
		}
	}
	conf, err := b.Read(ctx, id)
	if err == nil {
		err = f(conf)
	}
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.files[id] = string(conf.Bytes())
	return nil
}

func (b *fixture) maybeCrash(now string) {
	if b.crashAt != "" && strings.HasPrefix(now, b.crashAt) {
		b.crashAt = ""
		panic("the agent dies " + now)
	}
}

// Create implements disks.Files.
func (b *fixture) Create(_ context.Context, id, _ model.VMID, conf *pveconf.Guest, _ string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, ok := b.files[id]; ok {
		return model.ErrExists
	}
	b.files[id] = string(conf.Bytes())
	return nil
}

// Remove implements disks.Files.
func (b *fixture) Remove(_ context.Context, id model.VMID) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.files, id)
	return nil
}

// Process implements disks.Guests.
func (b *fixture) Process(id model.VMID) (disks.Process, error) {
	if p := b.process(id); p != nil {
		return runningProcess{b, id, p}, nil
	}
	return nil, nil
}

// Start implements disks.Guests.
func (b *fixture) Start(ctx context.Context, id model.VMID, from *pveconf.SavedMemory, logf disks.Logf) error {
	conf, err := b.Read(ctx, id)
	if err != nil {
		return err
	}
	conf.Delete("net0") // there is no bridge
	spec, err := qemu.FromConfig(ctx, id, conf, filepath.Join(b.dir, "run"), qemu.TCG, resolver{b})
	if err != nil {
		return err
	}
	if from != nil {
		if spec, err = spec.ForSavedState(ctx, from.Machine, from.CPU, resolver{b}); err != nil {
			return err
		}
	}
	group := sys.Cgroup(filepath.Join(b.cgroups, filepath.Base(b.dir)+"-"+id.String()))
	if err := group.Create(); err != nil {
		b.t.Skipf("needs to create cgroups: %v", err)
	}
	p, err := qemu.Start(ctx, spec, string(group))
	if err != nil {
		return errors.Join(err, group.Remove())
	}
	b.mu.Lock()
	b.running[id] = p
	b.mu.Unlock()
	if from == nil {
		return nil
	}
	if err := b.Load(ctx, runningProcess{b, id, p}, *from, logf); err != nil {
		return err
	}
	return p.Continue(ctx)
}

type runningProcess struct {
	b  *fixture
	id model.VMID
	*qemu.Process
}

// End implements disks.Process.
func (r runningProcess) End(ctx context.Context) error {
	r.b.mu.Lock()
	delete(r.b.running, r.id)
	r.b.mu.Unlock()
	return errors.Join(r.Quit(ctx), r.Cleanup(), r.Close())
}

type resolver struct{ b *fixture }

func (r resolver) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	name, _, _ := strings.Cut(volid, ":")
	return r.b.storages[name].Attach(ctx, volid)
}

func (r resolver) Direct(path string) bool { return qemu.ProbeDirect(path) }

func (r resolver) Features(volid string) storage.Features {
	name, _, _ := strings.Cut(volid, ":")
	return r.b.storages[name].Features()
}

func (r resolver) Host() qemu.Host { return qemu.ProbeHost() }
func (r resolver) MTU(string) int  { return 1500 }

func (r resolver) CommonCPU(string) []string { return nil }

func (r resolver) Machine(ctx context.Context, name string) (string, error) {
	return qemu.ResolveMachine(ctx, name)
}

// Guard implements disks.Guests.
func (b *fixture) Guard(context.Context, model.VMID) error { return nil }
