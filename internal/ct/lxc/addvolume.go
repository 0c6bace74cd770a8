package lxc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// addVolume opens and mounts another volume, and records it in the state. The mount is not attached to any directory.
// If the caller cannot use it, it closes the mount and calls dropVolume. Errors: as [Start].
func (p *Process) addVolume(ctx context.Context, m Mount) (mount *os.File, err error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	conn, err := p.QMP(ctx)
	if err != nil {
		return nil, err
	}
	s := p.state.Spec
	e := s.export(m)
	if e.QEMU = p.QEMU(); !e.QEMU.Supported() {
		return nil, model.Errorf(model.ErrInvalid, "container %s still runs on QEMU %s, which can corrupt a volume; "+
			"restart it with `sauh ct reboot %[1]s`", s.VMID, e.QEMU)
	}
	if slices.ContainsFunc(p.exports(), func(o export) bool { return o.Key == e.Key }) {
		return nil, model.Errorf(model.ErrBusy, "%s is already mounted in container %s", e.Key, s.VMID)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, p.closeVolume(ctx, e))
		}
	}()
	if !e.Direct {
		if err := e.open(ctx, conn); err != nil {
			return nil, fmt.Errorf("%s: open %s: %w", e.Key, e.Image.Path, p.explain(err))
		}
		if err := s.addToServer(ctx, conn, e); err != nil {
			return nil, err
		}
	}
	served := s.serverVolume(e)
	abort := func() { _ = volumeserver.Remove(context.WithoutCancel(ctx), s.serverSocket(), served) }
	err = s.abortOnStorageFailure(ctx, []export{e}, abort, func() (err error) {
		mount, err = e.attachAndMount(ctx, p.state.Server.PID, m)
		return err
	})
	if err == nil && e.Direct {
		err = p.state.watchSpace(ctx, e, m, reflink.Path(mount))
	}
	if err == nil {
		err = p.updateAdded(func(added []export) []export { return append(added, e) })
	}
	if err != nil {
		mount.Close()
		return nil, err
	}
	return mount, nil
}

// dropVolume undoes addVolume.
func (p *Process) dropVolume(ctx context.Context, key string) error {
	all := p.exports()
	has := func(e export) bool { return e.Key == key }
	i := slices.IndexFunc(all, has)
	if i < len(p.state.Exports) {
		return nil
	}
	return errors.Join(p.updateAdded(func(added []export) []export { return slices.DeleteFunc(added, has) }),
		p.closeVolume(ctx, all[i]))
}

// updateAdded changes the list of volumes that were added since the start, and saves the state.
func (p *Process) updateAdded(change func([]export) []export) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := p.added
	p.added = change(slices.Clone(before))
	err := p.currentLocked().write()
	if err != nil {
		p.added = before
	}
	return err
}

// open adds the block nodes of a volume to a running qemu-storage-daemon.
func (e export) open(ctx context.Context, conn *qmp.Conn) error {
	defer sys.HoldZvols(ctx, e.Image.Path)()
	if err := e.checkSoleWriter(ctx); err != nil {
		return err
	}
	var sharedFiles []*os.File
	defer func() { sys.CloseAll(sharedFiles) }()
	nodes, err := e.blockdevs(ctx, func(f *os.File) (string, error) {
		sharedFiles = append(sharedFiles, f)
		return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()), nil
	})
	for _, n := range nodes {
		if err == nil {
			err = conn.Execute(ctx, "blockdev-add", json.RawMessage(n), nil)
		}
	}
	return err
}

// closeVolume removes the exports and block nodes of an unmounted volume, which releases the lock on its image.
func (p *Process) closeVolume(ctx context.Context, e export) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	s := p.state.Spec
	remove := func() { _ = volumeserver.Remove(ctx, s.serverSocket(), s.serverVolume(e)) } // it may not have been added
	// the server keeps it mounted
	if e.Direct {
		remove()
		return awaitDetached(ctx, e)
	}
	detached := awaitDetached(ctx, e)
	remove()
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	p.exportMu.Lock()
	defer p.exportMu.Unlock()
	nodes, err := e.blockdevs(ctx, func(f *os.File) (string, error) { return "", f.Close() })
	errs := []error{detached, err, block.Of(conn).Unexport(ctx, e.name())}
	for _, text := range slices.Backward(nodes) {
		var node struct {
			Name string `json:"node-name"`
		}
		errs = append(errs, json.Unmarshal([]byte(text), &node), block.Of(conn).RemoveNode(ctx, node.Name))
	}
	return errors.Join(errs...)
}
