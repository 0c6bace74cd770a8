package configfs

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// fileSystem is the FUSE subtype in the mount table.
	fileSystem = "sauh"
	// pingInterval is how often the agent (Sauh's per-node daemon, which serves the mount) pings the unmounter process.
	// PingTimeout is how long that process waits for a ping: the duration of a node's HA lease.
	pingInterval = 3 * time.Second
	PingTimeout  = 10 * time.Second
	// retryDelay is the pause after a failed mount.
	retryDelay = 5 * time.Second
	// drainTimeout is how long requests in progress may take after an unmount.
	drainTimeout = time.Second
)

// Serve keeps the configuration mounted on dir, which it creates, until ctx is done. unmounter is the command line of a
// process that is started for each mount and calls [Unmounter]. If it is nil, processes that access the mount hang for
// as long as the agent hangs.
func Serve(ctx context.Context, dir string, unmounter []string, c Config) {
	lastErr := ""
	for ctx.Err() == nil {
		err := serveOnce(ctx, dir, unmounter, c)
		if err == nil {
			continue // it was unmounted; mount it again
		}
		if err.Error() != lastErr {
			lastErr = err.Error()
			c.Log.Warn("cannot mount the configuration file system; other functions are not affected", "dir", dir,
				"err", err)
		}
		wait.Sleep(ctx, retryDelay)
	}
}

// serveOnce returns nil when a mount that worked has ended.
func serveOnce(ctx context.Context, dir string, unmounter []string, c Config) error {
	m, err := mount(dir, c)
	if err != nil {
		return err
	}
	defer m.unmount()
	pingPipe, err := m.startUnmounter(unmounter)
	if err != nil {
		return err
	}
	defer pingPipe.Close()
	c.Log.Info("configuration file system mounted", "dir", dir)
	tick := time.NewTicker(pingInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.ended:
			c.Log.Warn("configuration file system was unmounted externally", "dir", dir)
			return nil
		case <-tick.C:
			c.Snapshot() // every read calls this, so if it hangs, the pings stop too
			_, _ = pingPipe.WriteString("\n")
		}
	}
}

// mounted is an active mount.
type mounted struct {
	dir   string
	name  string // distinguishes it from a later mount on the same directory
	ended chan struct{}
}

func mount(dir string, c Config) (*mounted, error) {
	root, err := newTree(c)
	if err != nil {
		return nil, fmt.Errorf("create directory for local files: %w", err)
	}
	switch existing, err := sys.MountedOn(dir); {
	case err != nil:
		return nil, err
	case existing.Type == "fuse."+fileSystem: // left behind by a killed agent
		if err := sys.ForceUnmount(dir); err != nil {
			return nil, err
		}
	case existing.Type != "":
		return nil, fmt.Errorf("a file system of type %s is mounted on %s: unmount it, or remove the directory from "+
			"\"mounts\" in agent.json", existing.Type, dir)
	}
	// Open and mount it here, because the library would leak the descriptor to children and needs fusermount.
	dev, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/fuse: %w", err)
	}
	m := &mounted{dir: dir, name: fmt.Sprintf("%s-%d", fileSystem, time.Now().UnixNano()), ended: make(chan struct{})}
	how := sys.Mount{
		Source: m.name, Target: dir, Type: "fuse." + fileSystem, Flags: unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC,
		Data: fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", dev), // accessible only to root
	}
	if err := how.Do(); err != nil {
		_ = unix.Close(dev)
		return nil, err
	}
	server, err := fs.Mount(fmt.Sprintf("/dev/fd/%d", dev), root, &fs.Options{
		MountOptions: fuse.MountOptions{
			FsName: m.name, Name: fileSystem, DisableXAttrs: true,
			Logger: slog.NewLogLogger(c.Log.Handler(), slog.LevelDebug),
			// By default, go-fuse recovers, which would hide the bug and could leave locks held.
			PanicHandler: func(p any) fuse.Status { panic(p) },
		},
	})
	if err != nil {
		return nil, fmt.Errorf("serve %s: %w", dir, err)
	}
	go func() { server.Wait(); root.t.deletions.Wait(); close(m.ended) }()
	return m, nil
}

// unmount unmounts and waits for the server to stop. It gives up after drainTimeout, because files can stay open after
// an external unmount.
func (m *mounted) unmount() {
	_ = sys.ForceUnmount(m.dir) // the next mount reports the error
	select {
	case <-m.ended:
	case <-time.After(drainTimeout):
	}
}

// startUnmounter starts the process that unmounts if this one hangs or dies. The caller must ping it through the
// returned file.
func (m *mounted) startUnmounter(command []string) (*os.File, error) {
	theirs, pingPipe, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	if command == nil {
		return pingPipe, nil
	}
	argv := append(slices.Clone(command), m.dir, m.name)
	p, err := os.StartProcess(argv[0], argv, &os.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []*os.File{theirs, os.Stderr, os.Stderr},
		Sys: &syscall.SysProcAttr{Setsid: true}, // terminal signals for this process must not reach it
	})
	if err != nil {
		pingPipe.Close()
		return nil, fmt.Errorf("start %s: %w", command[0], err)
	}
	go func() { _, _ = p.Wait() }() // it exits when pingPipe is closed
	return pingPipe, nil
}

// Unmounter is the main function of the unmounter process. It force-unmounts the named mount on dir when in reaches EOF
// or is idle for timeout.
func Unmounter(in io.Reader, dir, name string, timeout time.Duration) error {
	pings := make(chan bool)
	go func() {
		defer close(pings)
		for r := bufio.NewReader(in); ; pings <- true {
			if _, err := r.ReadByte(); err != nil {
				return
			}
		}
	}()
	for late := time.NewTimer(timeout); ; late.Reset(timeout) {
		select {
		case _, ok := <-pings:
			if ok {
				continue
			}
		case <-late.C:
		}
		if existing, err := sys.MountedOn(dir); err != nil || existing.Source != name {
			return err // this agent or a restarted one has already unmounted it
		}
		return sys.ForceUnmount(dir)
	}
}
