// Package cephtest gives tests a real Ceph cluster on this machine, on loopback addresses and in a temporary directory.
//
// It bootstraps clusters without systemd, cephadm or ceph-volume. The commands are pure functions of a [Cluster], and a
// thin [Runner] executes them on this machine or in the namespaces of a simulated cluster's nodes.
//
// Invariants: all files of a node are in its directory, and /etc/ceph and /var/lib/ceph are never accessed, so many
// nodes and clusters fit on one machine. A [Lazy] leaves nothing behind, even if the test is killed: the daemons die
// with their parent, and a shell that waits for its exit removes their files. Start reading with [Lazy].
package cephtest

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// programs lists what the cluster and its clients require.
func programs() []string {
	return []string{"ceph", "ceph-mon", "ceph-mgr", "ceph-osd", "monmaptool", "rbd", "qemu-img", "qemu-io"}
}

// Lazy is one cluster for all tests of a binary, started by the first that needs it. Its zero value has one node, one
// OSD and the pool "rbd". TestMain calls Stop.
type Lazy struct {
	// Nodes is the number of nodes; 0 means one. Each has a monitor, a manager and an OSD.
	Nodes int

	once   sync.Once
	runner *Runner
	err    error
	reaper *reaper
}

// Get returns the cluster when it is healthy and has the pool "rbd". It skips the test under `go test -short`.
func (l *Lazy) Get(t testing.TB) *Runner {
	t.Helper()
	testutil.Slow(t, "starts a Ceph cluster")
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	if _, err := sys.Output(t.Context(), append([]string{"which"}, programs()...)...); err != nil {
		t.Skipf("needs %s: install ceph-mon ceph-mgr ceph-osd ceph-common qemu-utils qemu-block-extra",
			strings.Join(programs(), ", "))
	}
	l.once.Do(func() { l.err = l.start() })
	if l.err != nil {
		t.Fatal(l.err)
	}
	return l.runner
}

// startupTimeout bounds the wait for a healthy cluster. An idle machine needs 11 to 19 s.
const startupTimeout = 5 * time.Minute

func (l *Lazy) start() error {
	ctx, cancel := context.WithTimeout(context.Background(), startupTimeout)
	defer cancel()
	dir, err := os.MkdirTemp("", "ceph")
	if err != nil {
		return err
	}
	if l.reaper, err = newReaper(dir); err != nil {
		l.reaper = nil
		return err
	}
	nodes := nodes(dir, max(1, l.Nodes))
	l.runner = NewRunner(New(nodes, len(nodes)), nil)
	if err := l.runner.Up(ctx); err != nil {
		return err
	}
	if err := l.runner.CreatePool(ctx, Pool{
		Name: "rbd", PGs: 16, Size: len(nodes), MinSize: len(nodes)/2 + 1,
	}); err != nil {
		return err
	}
	return l.runner.Await(ctx, ceph.Status.Ready)
}

// nodes returns n nodes in a random subnet of 127.0.0.0/8, so that several clusters fit on a machine.
func nodes(dir string, n int) []Node {
	var net [2]byte
	_, _ = rand.Read(net[:]) // never fails
	all := make([]Node, n)
	for i := range all {
		name := fmt.Sprintf("n%d", i+1)
		all[i] = Node{
			Name: name, Address: netip.AddrFrom4([4]byte{127, net[0]/2 + 1, net[1], byte(i + 1)}),
			Dir:  filepath.Join(dir, name),
			OSDs: []OSD{{ID: i, UUID: uuid.New().String(), Size: 8 * units.GiB}},
		}
	}
	return all
}

// Stop stops the cluster, if it was started, and removes its files.
func (l *Lazy) Stop() {
	if l.runner != nil {
		for _, n := range l.runner.Nodes {
			_ = l.runner.Destroy(n) // the reaper removes any leftovers
		}
	}
	if l.reaper != nil {
		l.reaper.done()
	}
}

// reaper is a shell that removes a directory when this process exits for any reason, which closes the shell's pipe.
type reaper struct {
	shell *os.Process
	pipe  *os.File
}

func newReaper(dir string) (*reaper, error) {
	read, held, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer read.Close()
	shell, err := sys.StartHolder([]string{"/bin/sh", "-c", `cat <&3; until rm -rf "$0"; do sleep 0.1; done`, dir},
		read)
	return &reaper{shell, held}, err
}

func (r *reaper) done() {
	_ = r.pipe.Close()
	_, _ = r.shell.Wait()
}
