package quickstart

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
)

//go:embed mounts.sh
var mountsScript string

//go:embed zfs.sh
var zfsScript string

//go:embed tank.sh
var tankScript string

//go:embed nfs.sh
var nfsScript string

// backend is a choice of --storage.
type backend struct {
	name    string
	storage string // its name in the cluster
	kind    string // its type in storage.cfg
	about   string // for the summary
	format  string // of the probe guest's disk
	// replicated: each node has its own pool, so guests need replication jobs to fail over.
	replicated bool
	programs   []program
	// serve starts its daemons, now and after each boot. nil if there are none or the agent starts them.
	serve func(*setup, context.Context) error
	// add puts it into storage.cfg.
	add func(*setup, context.Context, *client.Client) error
}

// program is a prerequisite and the Debian package that has it.
type program struct{ name, pkg string }

const (
	dirStorage  = "nas"
	zfsStorage  = "tank"
	cephStorage = "ceph"
	nfsStorage  = "nfs"
)

// backends starts with the default, which every cluster gets.
func backends() []backend {
	return []backend{
		{
			name: "dir", storage: dirStorage, kind: "dir", format: "qcow2", about: "the lab's shared directory",
			add: (*setup).addDir,
		},
		{
			name: "zfs", storage: zfsStorage, kind: "zfspool", format: "raw", about: "a ZFS pool on each node",
			replicated: true, programs: []program{{"zfs-fuse", "zfs-fuse"}},
			serve: (*setup).serveZFS, add: (*setup).addZFS,
		},
		{
			name: "ceph", storage: cephStorage, kind: "rbd", format: "raw", about: "Ceph with three replicas",
			programs: []program{
				{"ceph-mon", "ceph-mon"}, {"ceph-mgr", "ceph-mgr"}, {"ceph-osd", "ceph-osd"}, {"rbd", "ceph-common"},
			},
			add: (*setup).addCeph,
		},
		{
			name: "nfs", storage: nfsStorage, kind: "nfs", format: "qcow2", about: "an NFS server outside the nodes",
			programs: []program{{"ganesha.nfsd", "nfs-ganesha-vfs"}, {"rpcbind", "rpcbind"}},
			serve:    (*setup).serveNFS, add: (*setup).addNFS,
		},
	}
}

// findBackend returns the default for "".
func findBackend(name string) (backend, error) {
	var names []string
	for _, b := range backends() {
		if name == b.name || name == "" {
			return b, nil
		}
		names = append(names, b.name)
	}
	return backend{}, model.Invalidf("storage", "%q is not a storage back end: use %s", name, strings.Join(names, ", "))
}

// CheckStorage says whether name is a valid Options.Storage.
func CheckStorage(name string) error {
	_, err := findBackend(name)
	return err
}

// checkPrograms names all packages that are missing for a back end.
func checkPrograms(storage string) error {
	b, err := findBackend(storage)
	if err != nil {
		return err
	}
	var missing []string
	for _, p := range append([]program{
		{"qemu-system-x86_64", "qemu-system-x86"}, {"qemu-img", "qemu-utils"}, {"nft", "nftables"}, {"ping", "iputils-ping"},
	}, b.programs...) {
		if _, err := exec.LookPath(p.name); err != nil {
			missing = append(missing, p.pkg)
		}
	}
	if missing != nil {
		return fmt.Errorf("missing packages: install them with `sudo apt install %s`", strings.Join(missing, " "))
	}
	return nil
}

// addStorages adds the shared directory, which also holds ISO images and images to import, and the chosen back end.
func (s *setup) addStorages(ctx context.Context) error {
	dir := backends()[0]
	if err := s.addStorage(ctx, dir); err != nil || s.backend.name == dir.name {
		return err
	}
	return s.addStorage(ctx, s.backend)
}

// addStorage returns when the storage is active on all nodes.
func (s *setup) addStorage(ctx context.Context, b backend) error {
	s.progress("preparing storage %s: %s", b.storage, b.about)
	if b.serve != nil {
		if err := b.serve(s, ctx); err != nil {
			return err
		}
	}
	for _, node := range nodeNames() {
		err := s.ensure(ctx, "activate storage "+b.storage, node, func(ctx context.Context, c *client.Client) error {
			list, err := c.Storages(ctx, client.LocalNode)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(list, func(st api.StorageInfo) bool { return st.Storage == b.storage })
			switch {
			case i < 0 && node == firstNode():
				return cmp.Or(b.add(s, ctx, c), errors.New("it was just added"))
			case i < 0:
				return errors.New("it is not configured yet")
			case list[i].Type != b.kind:
				return permanentError{fmt.Errorf("a storage of type %s has that name: remove it with `%s`",
					list[i].Type, s.command("exec %s -- sauh storage remove %s", node, b.storage))}
			case !list[i].Active:
				return errors.New(list[i].Reason)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *setup) addDir(ctx context.Context, c *client.Client) error {
	return c.AddStorage(ctx, dirStorage, map[string]string{
		"type": "dir", "path": nodeNAS, "shared": "1", "content": "images,iso,import,snippets",
		"late-writes": "no", // the directory is local to the host
	})
}

func (s *setup) serveZFS(ctx context.Context) error {
	return s.setBootScripts(ctx, mountsScript+zfsScript+tankScript)
}

func (s *setup) addZFS(ctx context.Context, c *client.Client) error {
	return c.AddStorage(ctx, zfsStorage, map[string]string{"type": "zfspool", "pool": "tank", "sparse": "1"})
}

// nfsExport is below the shared directory, so that it is kept and removed with the lab's data.
func (s *setup) nfsExport() string { return filepath.Join(s.lab.NAS(), "nfs") }

// serveNFS runs the server in the lab itself, like a NAS, so that it survives the loss of any node.
func (s *setup) serveNFS(ctx context.Context) error {
	quoted := "'" + strings.ReplaceAll(s.nfsExport(), "'", `'\''`) + "'"
	return s.lab.SetBootScript(ctx, lab.RoomName, "export EXPORT="+quoted+"\n"+nfsScript)
}

// addNFS selects QEMU's own client: a kernel mount would outlive a node's power cut, if the host can mount NFS at all.
func (s *setup) addNFS(ctx context.Context, c *client.Client) error {
	return c.AddStorage(ctx, nfsStorage, map[string]string{
		"type": "nfs", "server": lab.RoomAddress, "export": s.nfsExport(), "client": "qemu",
	})
}

// addCeph runs the documented command, which adds the storage last. The agents start Ceph's daemons after a boot.
func (s *setup) addCeph(ctx context.Context, c *client.Client) error {
	argv := []string{
		"sauh", "ceph", "setup", "--osd", "/var/lib/ceph/disk", "--osd-size", "16G", "--small", "--pool", cephStorage,
	}
	if _, err := c.CephConf(ctx); err == nil {
		argv = append(argv, "--resume")
	} else if !errors.Is(err, model.ErrNotFound) {
		return err
	}
	if out, err := s.lab.Exec(ctx, firstNode(), argv...).CombinedOutput(); err != nil {
		out = bytes.TrimSpace(out)
		return fmt.Errorf("ceph setup: %w: %s", err, out[bytes.LastIndexByte(out, '\n')+1:])
	}
	return nil
}
