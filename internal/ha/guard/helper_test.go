package guard

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// roleEnv makes the re-executed test binary act as the guard (the node's self-fencing daemon), as the holder that keeps
// its watchdog open, or as the node's agent.
const roleEnv = "SAUH_GUARD_TEST_ROLE"

// roleConfig configures such a process, as JSON in roleConfigEnv.
type roleConfig struct {
	Socket, CgroupRoot string
	Feeds              string // the file that a guard's simulated watchdog writes the times of feedings to
	Epoch              uint64
	Clock              clock
}

const roleConfigEnv = "SAUH_GUARD_TEST_CONFIG"

func TestMain(m *testing.M) {
	role := os.Getenv(roleEnv)
	if role == "" {
		os.Exit(m.Run())
	}
	var rc roleConfig
	if err := json.Unmarshal([]byte(os.Getenv(roleConfigEnv)), &rc); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	if err := runRole(role, rc); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runRole(role string, rc roleConfig) error {
	ctx := context.Background()
	switch role {
	case "hold":
		return Hold(rc.Socket)
	case "agent":
		c, err := Dial(ctx, rc.Socket)
		for err == nil {
			err = c.Renew(ctx, rc.Epoch, rc.Clock.now()+shortParams().Lease)
			<-time.After(shortParams().Renew)
		}
		return err
	}
	_ = os.Setenv(roleEnv, "hold") // for the process that the guard starts
	cfg := Config{
		Socket: rc.Socket, CgroupRoot: rc.CgroupRoot, Params: shortParams(), Watchdog: NoWatchdog, now: rc.Clock.now,
		Reset: func() error { os.Exit(42); return nil },
		mute:  func(map[string]bool) error { return nil },
	}
	if rc.Feeds != "" {
		cfg.Watchdog, cfg.Holder = "simulated", []string{"/proc/self/exe"}
		cfg.open = func(string) (watchdog, error) {
			log, err := os.OpenFile(rc.Feeds, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
			w := &feedLog{log: log, file: os.NewFile(3, "pipe"), clock: rc.Clock}
			return w, errors.Join(err, w.Feed())
		}
	}
	return Main(ctx, cfg)
}

// feedLog is a watchdog that logs the time of each feeding. Its file is one end of a pipe.
type feedLog struct {
	log, file *os.File
	timeout   time.Duration
	clock     clock
}

func (w *feedLog) Feed() error {
	return binary.Write(w.log, binary.LittleEndian, int64(w.clock.now()))
}
func (w *feedLog) SetTimeout(d time.Duration) error { w.timeout = d; return nil }
func (w *feedLog) Version() uint32                  { return 0 }
func (w *feedLog) Timeout() time.Duration           { return w.timeout }
func (w *feedLog) Identity() string                 { return "a simulated one" }
func (w *feedLog) CausedLastReboot() bool           { return false }
func (w *feedLog) File() *os.File                   { return w.file }
func (w *feedLog) Disarm() error                    { return w.file.Close() }
func (w *feedLog) Close() error                     { return w.file.Close() }

// lastFeed is the time of the last feeding in a feedLog's file.
func lastFeed(t *testing.T, path string) time.Duration {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil || len(b) < 8 {
		return 0
	}
	return time.Duration(binary.LittleEndian.Uint64(b[len(b)/8*8-8:]))
}

// hangTimeout ends a wait for something that never happens.
const hangTimeout = time.Minute

// clock is simulated time that only the test advances, so that no lease expires because the machine is slow. It is a
// file, which the test shares with the processes that it starts.
type clock string

func newClock(t *testing.T) clock {
	t.Helper()
	c := clock(filepath.Join(t.TempDir(), "clock"))
	c.set(t, time.Second)
	return c
}

func (c clock) now() time.Duration {
	text, err := os.ReadFile(string(c))
	if err != nil {
		panic(err)
	}
	now, err := time.ParseDuration(string(text))
	if err != nil {
		panic(err)
	}
	return now
}

func (c clock) set(t *testing.T, now time.Duration) {
	t.Helper()
	must(t, os.WriteFile(string(c)+".new", []byte(now.String()), 0o600))
	must(t, os.Rename(string(c)+".new", string(c)))
}

// toFreeze advances the clock to the moment at which the guard must freeze the guests of a lease that was just renewed.
func (c clock) toFreeze(t *testing.T) {
	t.Helper()
	c.set(t, c.now()+shortParams().Lease-shortParams().FreezeMargin)
}

// shortParams have a watchdog timeout above the freeze margin, as in production: feeding must stop before the freeze.
func shortParams() lease.Params {
	return lease.Params{
		Lease: 3 * time.Second, Renew: 200 * time.Millisecond, Watchdog: 1500 * time.Millisecond,
		FreezeMargin: time.Second, InFlight: 50 * time.Millisecond, ClockErrorPPM: 1000,
	}
}

// fakeWatchdog is an in-memory watchdog.
type fakeWatchdog struct {
	mu       sync.Mutex
	feeds    int
	stamped  int // the feedings after which the guard has read the clock
	disarmed bool
	closed   bool
	timeout  time.Duration
	identity string // empty for softdog's
	version  uint32
	minimum  time.Duration // shorter timeouts are refused
	fixed    bool          // the timeout does not change
}

func (w *fakeWatchdog) SetTimeout(d time.Duration) error {
	if d < w.minimum {
		return syscall.EINVAL
	}
	if !w.fixed {
		w.timeout = d
	}
	return nil
}
func (w *fakeWatchdog) Version() uint32 { return w.version }

func (w *fakeWatchdog) Feed() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.feeds++
	return nil
}
func (w *fakeWatchdog) Timeout() time.Duration { return w.timeout }
func (w *fakeWatchdog) Identity() string       { return cmp.Or(w.identity, "Software Watchdog") }
func (w *fakeWatchdog) CausedLastReboot() bool { return true }
func (w *fakeWatchdog) File() *os.File         { return nil }
func (w *fakeWatchdog) Disarm() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.disarmed = true
	return nil
}

func (w *fakeWatchdog) Close() error { w.mu.Lock(); defer w.mu.Unlock(); w.closed = true; return nil }
func (w *fakeWatchdog) count() int   { w.mu.Lock(); defer w.mu.Unlock(); return w.feeds }

// recorded counts the feedings whose time the guard has recorded.
func (w *fakeWatchdog) recorded() int { w.mu.Lock(); defer w.mu.Unlock(); return w.stamped }

// now is the guard's clock. If the test advanced it between a feeding and this reading, no further feeding would be
// due.
func (r *rig) now() time.Duration {
	r.watchdog.mu.Lock()
	defer r.watchdog.mu.Unlock()
	r.watchdog.stamped = r.watchdog.feeds
	return r.clock.now()
}

// testRoot creates a private cgroup v2 "root", which is killed and removed when the test ends.
func testRoot(t *testing.T) string {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	root, err := sys.Cgroup2Root()
	if err != nil {
		t.Skip("needs cgroup v2:", err)
	}
	dir, err := os.MkdirTemp(root, "sauh-guard-test-")
	if err != nil {
		t.Skip("needs a writable cgroup v2:", err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
		defer cancel()
		c := sys.Cgroup(dir)
		if err := errors.Join(c.Kill(), c.WaitEmpty(ctx), c.Remove()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Error(err)
		}
	})
	return dir
}

// rig runs a guard in this process, with a simulated watchdog and clock.
type rig struct {
	t        *testing.T
	root     string
	client   *Client
	watchdog *fakeWatchdog
	clock    clock
	stop     context.CancelFunc
	ended    chan error
	resets   chan struct{}
}

func startRig(t *testing.T, changes ...func(*Config)) *rig {
	t.Helper()
	r := &rig{
		t: t, root: testRoot(t), watchdog: &fakeWatchdog{}, ended: make(chan error, 1),
		resets: make(chan struct{}, 100),
	}
	r.clock = newClock(t)
	ctx, cancel := context.WithCancel(context.Background())
	r.stop = cancel
	socket := filepath.Join(t.TempDir(), "g.sock")
	cfg := Config{
		Socket: socket, CgroupRoot: r.root, Params: shortParams(), Watchdog: "simulated", now: r.now,
		Reset: func() error { r.resets <- struct{}{}; return nil },
		Log:   slog.New(slog.NewTextHandler(t.Output(), nil)),
		open:  func(string) (watchdog, error) { return r.watchdog, r.watchdog.Feed() },

		dropUnresolved: func() error { return nil },                // the neighbor table is the host's
		mute:           func(map[string]bool) error { return nil }, // and so are the NICs
	}
	for _, change := range changes {
		change(&cfg)
	}
	go func() { r.ended <- Run(ctx, cfg) }()
	r.client = &Client{socket: socket}
	t.Cleanup(func() {
		cancel()
		// No deadline: a request carries it in the machine's uptime, which the simulated clock can be past.
		fencing, cancelFencing := context.WithCancel(context.Background())
		defer cancelFencing()
		defer time.AfterFunc(hangTimeout, cancelFencing).Stop()
		_ = r.client.Fence(fencing, math.MaxUint64)
		select {
		case <-r.ended:
		case <-time.After(hangTimeout):
			t.Error("the guard does not exit")
		}
	})
	testutil.Eventually(t, "the watchdog is armed", func() bool {
		s, err := r.client.Status(t.Context())
		return err == nil && s.Grade == GradeSoftware
	})
	return r
}

// renew extends the lease by a whole lease from now. epoch is the counter that rises each time the node is fenced.
func (r *rig) renew(epoch uint64) {
	r.t.Helper()
	must(r.t, r.client.Renew(r.t.Context(), epoch, r.clock.now()+shortParams().Lease))
}

// keepsFeeding advances the clock by three feeding intervals and waits for a feeding in each.
func (r *rig) keepsFeeding() {
	r.t.Helper()
	for range 3 {
		feeds := r.watchdog.recorded()
		r.clock.set(r.t, r.clock.now()+shortParams().Watchdog/10)
		testutil.Eventually(r.t, "the watchdog is fed", func() bool { return r.watchdog.recorded() > feeds })
	}
}

func (r *rig) state(name string) lease.GroupState {
	r.t.Helper()
	return stateOf(r.t, r.client, name)
}

func stateOf(t *testing.T, c *Client, name string) lease.GroupState {
	t.Helper()
	s, err := c.Status(t.Context())
	must(t, err)
	for _, g := range s.Groups {
		if g.Name == name {
			return g.State
		}
	}
	return ""
}

// startGuest starts a process that continuously writes to a file, in the cgroup of a registered group.
func startGuest(t *testing.T, root, name string) (file string, cmd *exec.Cmd) {
	t.Helper()
	dir, err := os.Open(filepath.Join(GuestsDir(root), name))
	must(t, err)
	defer dir.Close()
	file = filepath.Join(t.TempDir(), "count")
	cmd = exec.Command("sh", "-c", "while :; do echo x >> "+file+"; sleep 0.005; done")
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
	must(t, cmd.Start())
	done := make(chan struct{})
	go func() { _ = cmd.Wait(); close(done) }()
	t.Cleanup(func() { _ = cmd.Process.Kill(); <-done })
	mustGrow(t, file)
	return file, cmd
}

// testGroup returns a guest's group. markers are the paths of its fence markers, the files that tell a node to fence
// itself.
func testGroup(name string, epoch uint64, markers ...string) lease.Group {
	return lease.Group{Name: name, Epoch: epoch, OnDeadline: lease.FreezeGroup, FenceMarkers: markers}
}

func size(file string) int64 {
	info, err := os.Stat(file)
	if err != nil {
		return 0
	}
	return info.Size()
}

func mustGrow(t *testing.T, file string) {
	t.Helper()
	before := size(file)
	testutil.Eventually(t, "the guest runs", func() bool { return size(file) > before })
}

func mustNotGrow(t *testing.T, file string) {
	t.Helper()
	before := size(file)
	<-time.After(150 * time.Millisecond)
	if after := size(file); after != before {
		t.Fatalf("the guest runs: its file grew from %d to %d bytes", before, after)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// spawn starts the test binary in a role, and kills it when the test ends.
func spawn(t *testing.T, role string, rc roleConfig, files ...*os.File) *exec.Cmd {
	t.Helper()
	config, err := json.Marshal(rc)
	must(t, err)
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), roleEnv+"="+role, roleConfigEnv+"="+string(config))
	cmd.ExtraFiles = files
	cmd.Stderr = os.Stderr // a file: a pipe would be waited for until the holder ends, too
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if role == "guard" {
			testutil.Eventually(t, "no holder is left", func() bool { return !dismiss(rc.Socket) })
		}
	})
	return cmd
}
