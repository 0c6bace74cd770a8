//go:build lab

package labtest

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/lab/probe"
)

// labPrefix starts the names of all labs that these tests create.
const labPrefix = "rt-"

func TestMain(m *testing.M) { os.Exit(run(m)) }

func run(m *testing.M) int {
	if len(os.Args) == 4 && os.Args[1] == "files" {
		return runFileWorkload(os.Args[2], os.Args[3])
	}
	if os.Geteuid() != 0 {
		fmt.Fprintln(os.Stderr, "the lab tests need root")
		return 1
	}
	if err := removeStale(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	interrupted := make(chan os.Signal, 1)
	signal.Notify(interrupted, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		<-interrupted
		exiting.Lock() // never unlocked
		_ = removeOwn()
		os.Exit(1)
	}()
	code := m.Run()
	if err := removeOwn(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// removeStale removes the labs that dead test processes left behind.
func removeStale() error {
	return removeLabs(func(pid int) bool { return syscall.Kill(pid, 0) != nil })
}

func removeOwn() error { return removeLabs(func(pid int) bool { return pid == os.Getpid() }) }

// removeLabs removes the labs of the test processes for which chosen returns true.
func removeLabs(chosen func(pid int) bool) error {
	files, err := filepath.Glob("/run/sauh-lab/" + labPrefix + "*.json")
	if err != nil {
		return err
	}
	for _, f := range files {
		name := strings.TrimSuffix(filepath.Base(f), ".json")
		number, _, _ := strings.Cut(strings.TrimPrefix(name, labPrefix), "-")
		if pid, err := strconv.Atoi(number); err != nil || !chosen(pid) {
			continue
		}
		if _, err := lab.Down(context.Background(), name, false); err != nil {
			return err
		}
	}
	return nil
}

// binary finds a program built by `make build`.
func binary(env, name string) (string, error) {
	path := os.Getenv(env)
	if path == "" {
		path = filepath.Join("..", "..", "bin", name)
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("%w: run `make build` first, or set %s", err, env)
	}
	return path, nil
}

// labEnv is a running lab (a cluster in namespaces on this machine) with its QEMU process sampler and API clients.
type labEnv struct {
	*lab.Lab
	names   []string // of the nodes
	profile string   // the HA profile; "" is the default
	sampler *sampler
	netns   *os.File // the lab's own namespace, from which the tests reach guests and nodes

	mu   sync.Mutex
	apis map[string]nodeAPI // by node; guarded by mu
}

// startLab creates a lab of n nodes. kind distinguishes it from the other labs of this process.
func startLab(ctx context.Context, kind string, n int) (*labEnv, error) {
	sauh, err := binary("SAUH_BIN", "sauh")
	if err != nil {
		return nil, err
	}
	// The name must be short, because it is part of socket paths.
	name := fmt.Sprintf("%s%d-%s", labPrefix, os.Getpid(), kind)
	var r *lab.Lab
	unlessExiting(func() { r, err = lab.Up(ctx, lab.Config{Name: name, Nodes: n, Binary: sauh}) })
	if err != nil {
		return nil, err
	}
	st, err := r.Status(ctx)
	if err != nil {
		return nil, err
	}
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", st.PID))
	if err != nil {
		return nil, err
	}
	w := &labEnv{Lab: r, netns: ns, apis: map[string]nodeAPI{}}
	for i := range n {
		w.names = append(w.names, lab.NodeName(i+1))
	}
	w.sampler = newSampler(r, n)
	return w, nil
}

// close stops the sampler and removes the lab.
func (w *labEnv) close() {
	w.sampler.stop()
	_ = w.netns.Close()
	for _, a := range w.apis {
		a.Close()
	}
	if _, err := w.Down(context.Background(), false); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}

// probeImage returns the disk image of the probe guest (the lab's test guest), of which each guest gets a copy. It is
// looked up once, because that runs apt-cache.
var probeImage = sync.OnceValues(func() (string, error) {
	guest, err := binary("SAUH_GUEST_BIN", "sauh-guest")
	if err != nil {
		return "", err
	}
	return image.Build(context.Background(), image.Options{Guest: guest})
})

// wallTime converts a CLOCK_BOOTTIME value, as used by package probe and the kernel's process times, to wall-clock
// time.
func wallTime(at time.Duration) time.Time { return time.Now().Add(at - probe.Now()) }
