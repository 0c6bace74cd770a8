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
)

const (
	// fileSystem is what the mount table calls a mount of this package.
	fileSystem = "sauh"
	// beat is how often the process beside the agent hears from it, and Patience how long it waits: as long as a lease.
	beat     = 3 * time.Second
	Patience = 10 * time.Second
	// again is how long a mount that failed rests.
	again = 5 * time.Second
	// ending is how long requests that are still being answered may take when the mount ends.
	ending = time.Second
)

// Serve keeps the configuration mounted on a directory, which it makes, until ctx is done. unmounter, program first, is started beside each mount and calls
// [Unmounter]; nil starts none, and whoever hangs on a server that hangs goes on hanging.
func Serve(ctx context.Context, dir string, unmounter []string, c Config) {
	said := ""
	for ctx.Err() == nil {
		err := serveOnce(ctx, dir, unmounter, c)
		if err == nil {
			continue // it was taken away: mount it again
		}
		if err.Error() != said {
			said = err.Error()
			c.Log.Warn("cannot mount the configuration file system; other functions are not affected", "dir", dir, "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(again):
		}
	}
}

// serveOnce returns nil when a mount that worked has ended.
func serveOnce(ctx context.Context, dir string, unmounter []string, c Config) error {
	m, err := mount(dir, c)
	if err != nil {
		return err
	}
	defer m.end()
	alive, err := m.watchedBy(unmounter)
	if err != nil {
		return err
	}
	defer alive.Close()
	c.Log.Info("configuration file system mounted", "dir", dir)
	tick := time.NewTicker(beat)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.ended:
			c.Log.Warn("configuration file system was unmounted externally", "dir", dir)
			return nil
		case <-tick.C:
			c.Snapshot() // what every reader needs: if this hangs, they do
			_, _ = alive.WriteString("\n")
		}
	}
}

// mounted is a mount that is served.
type mounted struct {
	dir   string
	name  string // tells it from a later one at the same place
	ended chan struct{}
}

func mount(dir string, c Config) (*mounted, error) {
	root, err := newTree(c)
	if err != nil {
		return nil, fmt.Errorf("create directory for local files: %w", err)
	}
	switch there, err := sys.MountedOn(dir); {
	case err != nil:
		return nil, err
	case there.Type == "fuse."+fileSystem: // an agent that was killed has left it
		if err := sys.ForceUnmount(dir); err != nil {
			return nil, err
		}
	case there.Type != "":
		return nil, fmt.Errorf("a file system of type %s is mounted on %s: unmount it, or remove the directory from \"mounts\" in agent.json", there.Type, dir)
	}
	// Opened and mounted here, not by the library, which would let children inherit the file and wants fusermount.
	dev, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/fuse: %w", err)
	}
	m := &mounted{dir: dir, name: fmt.Sprintf("%s-%d", fileSystem, time.Now().UnixNano()), ended: make(chan struct{})}
	how := sys.Mount{
		Source: m.name, Target: dir, Type: "fuse." + fileSystem, Flags: unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC,
		Data: fmt.Sprintf("fd=%d,rootmode=40000,user_id=0,group_id=0", dev), // it answers to root alone
	}
	if err := how.Do(); err != nil {
		_ = unix.Close(dev)
		return nil, err
	}
	server, err := fs.Mount(fmt.Sprintf("/dev/fd/%d", dev), root, &fs.Options{
		MountOptions: fuse.MountOptions{
			FsName: m.name, Name: fileSystem, DisableXAttrs: true, Logger: slog.NewLogLogger(c.Log.Handler(), slog.LevelDebug),
			// By default, go-fuse recovers, which would hide the bug and could leave locks held.
			PanicHandler: func(p any) fuse.Status { panic(p) },
		},
	})
	if err != nil {
		return nil, fmt.Errorf("serve %s: %w", dir, err)
	}
	go func() { server.Wait(); root.t.late.Wait(); close(m.ended) }()
	return m, nil
}

// end unmounts and waits until nothing is served any more, unless somebody had unmounted it and still has files open.
func (m *mounted) end() {
	_ = sys.ForceUnmount(m.dir) // the next mount says why not
	select {
	case <-m.ended:
	case <-time.After(ending):
	}
}

// watchedBy starts the process that takes the mount away when this one cannot. It wants to hear from the file returned.
func (m *mounted) watchedBy(command []string) (*os.File, error) {
	theirs, alive, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	if command == nil {
		return alive, nil
	}
	argv := append(slices.Clone(command), m.dir, m.name)
	p, err := os.StartProcess(argv[0], argv, &os.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []*os.File{theirs, os.Stderr, os.Stderr},
		Sys: &syscall.SysProcAttr{Setsid: true}, // what ends this process by the terminal must not end it as well
	})
	if err != nil {
		alive.Close()
		return nil, fmt.Errorf("start %s: %w", command[0], err)
	}
	go func() { _, _ = p.Wait() }() // it ends when alive is closed
	return alive, nil
}

// Unmounter is the whole life of the process beside the agent: it takes the mount with that name on dir away when in ends, or nothing comes from it for as
// long as patience.
func Unmounter(in io.Reader, dir, name string, patience time.Duration) error {
	heard := make(chan bool)
	go func() {
		defer close(heard)
		for r := bufio.NewReader(in); ; heard <- true {
			if _, err := r.ReadByte(); err != nil {
				return
			}
		}
	}()
	for late := time.NewTimer(patience); ; late.Reset(patience) {
		select {
		case _, ok := <-heard:
			if ok {
				continue
			}
		case <-late.C:
		}
		if there, err := sys.MountedOn(dir); err != nil || there.Source != name {
			return err // the agent has done it, or the next one
		}
		return sys.ForceUnmount(dir)
	}
}
