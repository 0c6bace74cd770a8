package guest_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/health"
	watcher "sauh.dev/sauh/internal/ha/health"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga"
)

// hangLimit bounds each wait. A boot under TCG takes 4 to 15 s.
const hangLimit = 3 * time.Minute

// qemuGuest is a probe guest (the lab's test guest) in a real QEMU.
type qemuGuest struct {
	t    *testing.T
	p    *qemu.Process
	qga  *qga.Client
	http string

	mu        sync.Mutex
	seen      []health.Incident
	condition health.Condition
}

// buildDisk builds a probe guest disk in dir.
func buildDisk(t *testing.T, dir string) string {
	t.Helper()
	program := filepath.Join(dir, "sauh-guest")
	build := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-ldflags", "-s -w", "-o", program,
		"sauh.dev/sauh/cmd/sauh-guest")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the guest's program: %v %s", err, out)
	}
	user, err := os.UserCacheDir()
	if err != nil {
		t.Skip(err)
	}
	src, err := image.Build(t.Context(), image.Options{Guest: program, CacheDir: filepath.Join(user, "sauh-lab")})
	if errors.Is(err, image.ErrMissing) {
		t.Skip(err)
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Remove(src) })
	disk := filepath.Join(dir, "disk.raw")
	// The address is the one that QEMU's own network expects.
	config := image.Config{
		IP: netip.MustParsePrefix("10.0.2.15/24"), Gateway: netip.MustParseAddr("10.0.2.2"), Hostname: "probe",
	}
	if err := errors.Join(image.Copy(disk, src), image.Personalize(disk, config)); err != nil {
		t.Fatal(err)
	}
	return disk
}

// makeCgroup creates a cgroup and kills its processes after the test.
func makeCgroup(t *testing.T, name string) string {
	t.Helper()
	root, err := sys.Cgroup2Root()
	if err != nil {
		t.Skipf("needs cgroup v2: %v", err)
	}
	group := sys.Cgroup(filepath.Join(root, name))
	if err := group.Create(); err != nil {
		t.Skipf("needs to create cgroups: %v", err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), hangLimit)
		defer cancel()
		if err := errors.Join(group.Kill(), group.WaitEmpty(ctx), group.Remove()); err != nil {
			t.Errorf("kill the test's processes: %v", err)
		}
	})
	return string(group)
}

// freePort returns a loopback TCP port that is currently unused.
func freePort(t *testing.T) int {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port
}

func bootReal(t *testing.T) *qemuGuest {
	t.Helper()
	testutil.Slow(t, "boots a guest four times")
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	testutil.NeedQEMU(t)
	dir, err := os.MkdirTemp("", "sauh-guest-") // t.TempDir is too long for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	disk := buildDisk(t, dir)
	port := freePort(t)
	s := qemu.Spec{
		VMID: 100, Name: "probe", RunDir: dir, Accel: qemu.TCG, Machine: "pc+sauh1", CPU: "max", Sockets: 1, Cores: 1,
		MemoryMiB: 256, Serials: []string{"socket"}, GuestAgent: true,
		Disks: []qemu.Disk{
			{
				ID: "virtio0", Volume: "local:100/disk.raw", Path: disk, Format: storage.Raw, WError: "stop",
				RError: "stop", BootIndex: 100,
			},
		},
		Extra: []string{
			"-netdev", fmt.Sprintf("user,id=test,hostfwd=tcp:127.0.0.1:%d-:80", port),
			"-device", "virtio-net-pci,netdev=test,romfile=",
		},
	}
	p, err := qemu.Start(t.Context(), s, makeCgroup(t, filepath.Base(dir)))
	if err != nil {
		t.Fatal(err)
	}
	r := &qemuGuest{t: t, p: p, qga: qga.Open(s.AgentSocket()), http: fmt.Sprintf("http://127.0.0.1:%d", port)}
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	wg.Go(func() {
		p.Follow(ctx, func(i health.Incident) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.seen = append(r.seen, i)
		})
	})
	watch := &watcher.Guest{
		Params: health.Params{
			PingEvery: 500 * time.Millisecond, PingFirst: 500 * time.Millisecond, PingTimeout: time.Second,
			MaxMissedPings: 3,
		},
		QEMU: p, Agent: r.qga,
		HoldReason: func() string { return "" },
		Changed: func(c health.Condition) {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.condition = c
		},
	}
	wg.Go(func() { watch.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		wg.Wait()
		p.Close()
		if log, err := os.ReadFile(s.SerialLog(0)); err == nil && t.Failed() {
			t.Logf("console:\n%s", log)
		}
	})
	return r
}

// await polls until ok.
func (r *qemuGuest) await(what string, ok func() bool) {
	r.t.Helper()
	start := time.Now()
	err := testutil.Poll(50*time.Millisecond, hangLimit, func() error {
		if ok() {
			return nil
		}
		return errors.New(what)
	})
	if err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.t.Fatalf("%v; QEMU reported %+v", err, r.seen)
	}
	r.t.Logf("%s after %s", what, time.Since(start).Round(10*time.Millisecond))
}

func (r *qemuGuest) responds() bool {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Second)
	defer cancel()
	return r.qga.Ping(ctx) == nil
}

// reported returns whether QEMU reported an incident of kind k, and discards the incidents up to it.
func (r *qemuGuest) reported(k health.IncidentKind) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for n, i := range r.seen {
		if i.Kind == k {
			r.seen = r.seen[n+1:]
			return true
		}
	}
	return false
}

// request sends an HTTP request to the guest.
func (r *qemuGuest) request(path string) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), hangLimit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.http+path, nil)
	if err != nil {
		r.t.Fatal(err)
	}
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	if text, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		r.t.Fatalf("%s: %s %s %v", path, resp.Status, text, err)
	}
}

func (r *qemuGuest) hasCondition(c health.Condition) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.condition.AgentReady == c.AgentReady && r.condition.Fault == c.Fault
}

func (r *qemuGuest) status() string {
	s, err := r.p.Status(r.t.Context())
	if err != nil {
		r.t.Fatal(err)
	}
	return s.Status
}

func (r *qemuGuest) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func TestRealProbeGuestRespondsFailsAndIsReset(t *testing.T) {
	r := bootReal(t)
	r.await("the guest agent responds", r.responds)
	info, err := r.qga.Info(t.Context())
	if err != nil || info.Version != "sauh-guest" {
		t.Errorf("%+v %v", info, err)
	}
	if s, err := r.qga.Query[string](t.Context(), "guest-fsfreeze-status", nil); s != qga.Thawed || err != nil {
		t.Errorf("%q %v", s, err)
	}

	r.await("the watcher has its first response", func() bool {
		return r.hasCondition(health.Condition{AgentReady: true})
	})

	r.request("/agent?silent=1")
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := r.qga.Ping(ctx); !errors.Is(err, qga.ErrUnresponsive) {
		t.Errorf("silent: %v", err)
	}
	r.await("the unresponsive guest is unhealthy", func() bool {
		return r.hasCondition(health.Condition{AgentReady: true, Fault: health.FaultUnresponsive})
	})
	r.request("/agent?silent=0")
	r.await("it responds again", r.responds)

	r.await("it is healthy again", func() bool { return r.hasCondition(health.Condition{AgentReady: true}) })

	r.request("/panic")
	r.await("the panic is detected", func() bool { return r.reported(health.Panicked) })
	r.await("the guest resets itself, as without the device", func() bool { return r.reported(health.Reset) })
	r.await("it responds after its reset", r.responds)

	r.must(r.p.Execute(t.Context(), "set-action", map[string]string{"panic": "pause"}, nil))
	r.request("/panic")
	r.await("it is stopped after a panic", func() bool { return r.status() == "guest-panicked" })
	r.await("the panicked guest is unhealthy", func() bool {
		return r.hasCondition(health.Condition{AgentReady: true, Fault: health.FaultPanicked}) ||
			r.hasCondition(health.Condition{Fault: health.FaultPanicked})
	})
	r.must(r.p.Reset(t.Context()))
	r.await("it responds after an external reset", r.responds)
	r.await("it is healthy after the reset", func() bool { return r.hasCondition(health.Condition{AgentReady: true}) })

	r.request("/hang")
	r.await("a hung guest is unresponsive", func() bool { return !r.responds() })
	if s := r.status(); s != "running" {
		t.Errorf("QEMU reports a hung guest as %s", s)
	}
	r.must(r.p.Reset(t.Context()))
	r.await("it responds after the hang", r.responds)

	r.must(r.qga.Shutdown(t.Context(), qga.PowerOff))
	ctx, cancel = context.WithTimeout(t.Context(), hangLimit)
	defer cancel()
	r.must(r.p.Wait(ctx))
}
