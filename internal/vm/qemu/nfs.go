package qemu

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
)

// nfsPrefix starts the URL of an image on an NFS export that this node does not mount, in qemu-img's syntax:
// "nfs://server/path?uid=0&gid=0".
const nfsPrefix = "nfs://"

// isRemote reports whether QEMU opens an image with a built-in network client rather than as a local file.
func isRemote(path string) bool { return isRBD(path) || isNFS(path) }

func isNFS(path string) bool { return strings.HasPrefix(path, nfsPrefix) }

// nfsFile returns the protocol node for an NFS URL. QEMU presents itself to the server as root, which owns the images.
func nfsFile(path string) (Argument, error) {
	u, err := url.Parse(path)
	if err != nil || !isNFS(path) || u.Host == "" || !strings.HasPrefix(u.Path, "/") {
		return nil, model.Errorf(model.ErrUnavailable, "%q is not a valid NFS image URL: expected nfs://server/path",
			path)
	}
	return Argument{
		{"driver", "nfs"},
		{"server", Argument{{"type", "inet"}, {"host", u.Host}}},
		{"path", u.Path},
		{"user", 0},
		{"group", 0},
	}, nil
}

// GrowsOnNFS reports whether the guest's writes extend a file that QEMU's NFS client has open. That client reads the
// length only when it opens the file, so another process treats everything beyond it as zeroes.
func (d Disk) GrowsOnNFS() bool { return d.FileGrows() && isNFS(d.Path) }

// FileGrows reports whether the guest's writes can extend the image's file.
func (d Disk) FileGrows() bool { return d.Format == storage.QCOW2 && !d.ReadOnly && !d.CDROM }

// RefreshImages opens the file of each disk with a stale length again. The target of a migration calls it after the
// source has released the images, and before the guest resumes. It is idempotent. Errors as Execute.
func (p *Process) RefreshImages(ctx context.Context) error {
	s := p.Spec()
	if !slices.ContainsFunc(s.Disks, func(d Disk) bool { return d.StaleLength }) {
		return nil
	}
	open, err := block.Of(p).Nodes(ctx)
	if err != nil {
		return err
	}
	s.Disks = slices.Clone(s.Disks)
	for i := range s.Disks {
		d := &s.Disks[i]
		if !d.StaleLength {
			continue
		}
		stale := nodes(*d)[:1]
		d.StaleLength = false
		if !slices.ContainsFunc(open, func(n block.Node) bool { return n.Name == d.node("file") }) {
			err = p.do(ctx, nodes(*d)[0].Add())
		}
		if err == nil {
			err = p.reopen(ctx, *d)
		}
		if err == nil {
			err = p.remove(ctx, stale)
		}
		if err != nil {
			return fmt.Errorf("reopen the image of %s: %w", d.ID, err)
		}
	}
	return p.saveSpec(s, p.changingDevice())
}
