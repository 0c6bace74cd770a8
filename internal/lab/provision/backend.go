package provision

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/system"
)

// MountsScript is the first part of a node's boot script: it mounts the directories on the spare disks.
//
//go:embed mounts.sh
var MountsScript string

// StartZFSScript follows MountsScript, starts ZFS and imports the node's pools.
//
//go:embed zfs.sh
var StartZFSScript string

//go:embed tank.sh
var tankScript string

//go:embed nfs.sh
var nfsScript string

// NAS is where nodes see the lab's shared directory.
const NAS = "/srv/nas"

// Backend is a storage that a lab can provide. It survives a power loss of the nodes.
type Backend struct {
	Name    string
	Storage string // its name in the cluster
	Type    string // in storage.cfg
	About   string
	Format  string // the disk format of a probe guest (the lab's test guest)
	// Replicated is set if each node has its own pool, so guests need replication jobs to fail over.
	Replicated bool
	// Programs are its prerequisites, and Daemons the names of its processes.
	Programs []Program
	Daemons  []string
	// Serve starts its daemons, now and after each boot. nil if there are none or the agent starts them.
	Serve func(context.Context, *lab.Lab) error
	// Add puts it into storage.cfg.
	Add func(context.Context, *lab.Lab, *client.Client) error
}

// Program is a prerequisite and the Debian package that has it.
type Program struct{ Name, Package string }

const (
	dirStorage  = "nas"
	zfsStorage  = "tank"
	cephStorage = "ceph"
	nfsStorage  = "nfs"
)

// Backends returns the storages that a lab can provide. The first is the shared directory, which every lab cluster
// gets.
func Backends() []Backend {
	return []Backend{
		{
			Name: "dir", Storage: dirStorage, Type: "dir", Format: "qcow2", About: "the lab's shared directory",
			Add: addDir,
		},
		{
			Name: "zfs", Storage: zfsStorage, Type: "zfspool", Format: "raw", About: "a ZFS pool on each node",
			Replicated: true, Programs: []Program{{"zfs-fuse", "zfs-fuse"}}, Daemons: []string{"zfs-fuse"},
			Serve: serveZFS, Add: addZFS,
		},
		{
			Name: "ceph", Storage: cephStorage, Type: "rbd", Format: "raw", About: "Ceph with three replicas",
			Programs: []Program{
				{"ceph-mon", "ceph-mon"}, {"ceph-mgr", "ceph-mgr"}, {"ceph-osd", "ceph-osd"}, {"rbd", "ceph-common"},
			},
			Daemons: []string{"ceph-mon", "ceph-mgr", "ceph-osd"}, Add: addCeph,
		},
		{
			Name: "nfs", Storage: nfsStorage, Type: "nfs", Format: "qcow2", About: "an NFS server outside the nodes",
			Programs: []Program{{"ganesha.nfsd", "nfs-ganesha-vfs"}, {"rpcbind", "rpcbind"}},
			Daemons:  []string{"ganesha.nfsd", "rpcbind"}, Serve: serveNFS, Add: addNFS,
		},
	}
}

// CheckPrograms returns an error that names the packages of all missing programs.
func CheckPrograms(programs ...Program) error {
	var missing []string
	for _, p := range programs {
		if _, err := exec.LookPath(p.Name); err == nil {
			continue
		}
		if _, err := exec.LookPath("zfs"); err == nil && p.Name == "zfs-fuse" {
			return errors.New("lab nodes require zfs-fuse, whose package would replace this machine's OpenZFS: " +
				"use another storage")
		}
		missing = append(missing, p.Package)
	}
	if missing == nil {
		return nil
	}
	install := "apt install " + strings.Join(missing, " ")
	if system.Entered() {
		install = os.Args[0] + " lab system -- " + install
	}
	return fmt.Errorf("missing packages: install them with `sudo %s`", install)
}

// LabPrograms are the prerequisites of every lab that runs guests.
func LabPrograms() []Program {
	return []Program{
		{"qemu-system-x86_64", "qemu-system-x86"},
		{"qemu-img", "qemu-utils"},
		{"nft", "nftables"},
		{"ping", "iputils-ping"},
	}
}

// SetBootScripts stores and runs the same boot script on all nodes at once.
func SetBootScripts(ctx context.Context, l *lab.Lab, script string) error {
	st, err := l.Status(ctx)
	if err != nil {
		return err
	}
	errs := make([]error, len(st.Nodes))
	var wg sync.WaitGroup
	for i, n := range st.Nodes {
		wg.Go(func() { errs[i] = l.SetBootScript(ctx, n.Node, script) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func addDir(ctx context.Context, _ *lab.Lab, c *client.Client) error {
	return c.AddStorage(ctx, dirStorage, map[string]string{
		"type": "dir", "path": NAS, "shared": "1", "content": "images,rootdir,iso,vztmpl,import,snippets,backup",
		"late-writes": "no", // the directory is local to the host, so no write can arrive after its guest was frozen
	})
}

func serveZFS(ctx context.Context, l *lab.Lab) error {
	return SetBootScripts(ctx, l, MountsScript+StartZFSScript+tankScript)
}

func addZFS(ctx context.Context, _ *lab.Lab, c *client.Client) error {
	return c.AddStorage(ctx, zfsStorage, map[string]string{"type": "zfspool", "pool": "tank", "sparse": "1"})
}

// nfsExport is below the shared directory, so that it is kept and removed with the lab's data.
func nfsExport(l *lab.Lab) string { return filepath.Join(l.NAS(), "nfs") }

// serveNFS runs the server in the lab itself, like a NAS, so that it survives the loss of any node.
func serveNFS(ctx context.Context, l *lab.Lab) error {
	quoted := "'" + strings.ReplaceAll(nfsExport(l), "'", `'\''`) + "'"
	return l.SetBootScript(ctx, lab.SupervisorName, "export EXPORT="+quoted+"\n"+nfsScript)
}

// addNFS selects QEMU's own client: a kernel mount would outlive a node's power loss, if the host can mount NFS at all.
func addNFS(ctx context.Context, l *lab.Lab, c *client.Client) error {
	return c.AddStorage(ctx, nfsStorage, map[string]string{
		"content": "images,rootdir",
		"type":    "nfs", "server": lab.SupervisorAddress, "export": nfsExport(l), "client": "qemu",
	})
}

// addCeph runs the documented command, which adds the storage last. Each node's agent (Sauh's per-node daemon) starts
// Ceph's daemons after a boot.
func addCeph(ctx context.Context, l *lab.Lab, c *client.Client) error {
	argv := []string{
		"sauh", "ceph", "setup", "--osd", "/var/lib/ceph/disk", "--osd-size", "16G", "--small", "--pool", cephStorage,
	}
	if _, err := c.CephConf(ctx); err == nil {
		argv = append(argv, "--resume")
	} else if !errors.Is(err, model.ErrNotFound) {
		return err
	}
	if out, err := l.Exec(ctx, lab.NodeName(1), argv...).CombinedOutput(); err != nil {
		out = bytes.TrimSpace(out)
		return fmt.Errorf("ceph setup: %w: %s", err, out[bytes.LastIndexByte(out, '\n')+1:])
	}
	return nil
}
