package lxc

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
)

func nodeName(key string) string { return qemu.Disk{ID: key}.Node() }

// imageID names the block nodes of an image that has another node above it.
func imageID(key string) string { return "image-" + key }

// passThrough describes the top block node of a volume. An export cannot change its node, but this node can change its
// child.
func passThrough(key, child string) map[string]any { return block.PassThrough(nodeName(key), child) }

func (e export) disk() qemu.Disk {
	return qemu.Disk{
		ID: e.Key, Path: e.Image.Path, Format: e.Image.Format, ReadOnly: e.ReadOnly || e.overlay, Discard: true,
		QEMU: e.QEMU,
	}
}

// checkSoleWriter keeps the daemon from writing to a direct volume that a process of the node has kept mounted.
func (e export) checkSoleWriter(ctx context.Context) error {
	if e.disk().ReadOnly {
		return nil
	}
	return e.Image.checkNotMounted(ctx)
}

// blockdevs returns the values of the daemon's --blockdev options.
func (e export) blockdevs(ctx context.Context, inherit func(*os.File) (string, error)) (nodes []string, err error) {
	disk := e.disk()
	var top map[string]any
	switch {
	case e.overlay:
		disk.ID = imageID(e.Key)
		file, err := newOverlay(ctx, inherit)
		if err != nil {
			return nil, err
		}
		top = map[string]any{
			"driver": "qcow2", "node-name": nodeName(e.Key), "backing": disk.Node(),
			"file": map[string]string{"driver": "file", "filename": file},
		}
	case e.Redirectable:
		disk.ID = imageID(e.Key)
		top = passThrough(e.Key, disk.Node())
	}
	if e.socket != nil {
		top["backing"], err = nbdNode(e.socket, e.remoteName, inherit)
	} else {
		disk.Direct = qemu.ProbeDirect(e.Image.Path)
		nodes, err = qemu.Blockdevs(ctx, disk, inherit)
	}
	if err != nil || top == nil {
		return nodes, err
	}
	text, err := json.Marshal(top)
	return append(nodes, string(text)), err
}

// nbdNode describes the client of an export. The daemon inherits a copy of socket.
func nbdNode(socket *os.File, export string, inherit func(*os.File) (string, error)) (map[string]any, error) {
	fd, err := unix.FcntlInt(socket.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("pass on the export of %s: %w", export, err)
	}
	name, err := inherit(os.NewFile(uintptr(fd), export))
	server := map[string]string{"type": "fd", "str": path.Base(name)}
	return map[string]any{"driver": "nbd", "export": export, "read-only": true, "server": server}, err
}

// newOverlay creates an empty image in memory, and returns its name for the daemon. It is as large as the largest
// volume: ext4 does not mind a device that is larger than its file system.
func newOverlay(ctx context.Context, inherit func(*os.File) (string, error)) (string, error) {
	fd, err := unix.MemfdCreate("overlay", unix.MFD_CLOEXEC)
	if err != nil {
		return "", fmt.Errorf("create in-memory file: %w", err)
	}
	f := os.NewFile(uintptr(fd), "overlay")
	cmd := exec.CommandContext(ctx, "qemu-img", "create", "-q", "-f", "qcow2", "-o", "cluster_size=128k,extended_l2=on",
		inherited(0), "128T")
	cmd.ExtraFiles = []*os.File{f}
	if out, err := cmd.CombinedOutput(); err != nil {
		f.Close()
		return "", fmt.Errorf("create an overlay: %w: %s", err, oneLine(string(out)))
	}
	return inherit(f)
}

// ImageNode returns the block node below [Mount.Node] of a writable volume, on which a filter can be put.
func ImageNode(key string) string { return nodeName(imageID(key)) }

// Redirect sends the container's requests for a volume to another block node. It is idempotent.
func (p *Process) Redirect(ctx context.Context, key, node string) error {
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	args := map[string]any{"options": []any{passThrough(key, node)}}
	if err := conn.Execute(ctx, "blockdev-reopen", args, nil); err != nil {
		return fmt.Errorf("redirect %s: %w", key, p.explain(err))
	}
	return nil
}
