package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

const (
	// verifyTimeout is how long the check of one image's tables may make no progress.
	verifyTimeout = time.Minute
	// sizeSlack is how much larger than its configured size a volume can be because a storage rounded it up.
	sizeSlack = 64 * units.MiB
)

// checkVolumes checks the volumes that the current and the pending configuration refer to. It drops the references that
// are absent and that the guest does not need.
func (p *importPlan) checkVolumes(ctx context.Context) {
	attached := map[string]string{} // keys by volume
	file := pveimport.Rewrite(p.conf.Bytes(), func(r pveimport.Reference) string {
		if r.InSnapshot() || r.Kind == pveimport.Memory {
			return r.Volume
		}
		err := p.checkReference(ctx, r)
		if err == nil && r.Kind == pveimport.Disk {
			err = p.checkDisk(ctx, r)
		}
		if key := attached[r.Volume]; r.Kind == pveimport.Disk && r.Section == "" {
			if attached[r.Volume] = r.Key; key != "" {
				err = fmt.Errorf("%s is also attached as %s; each drive needs a volume of its own", r.Volume, key)
			}
		}
		optional := r.Kind == pveimport.Unused || r.Kind == pveimport.Storage
		switch {
		case err == nil:
		case optional && isAbsent(err):
			p.addLoss(r.Place(), "%v", err)
			return ""
		case r.Key == "cicustom" && !p.hasCloudInit():
			p.note("cicustom, which has no effect without a cloud-init drive: %v", err)
		default:
			p.refuse("%s: %v", r.Place(), err)
			p.broken = append(p.broken, r.Key)
		}
		return r.Volume
	})
	conf, err := pveconf.ParseKind(p.conf.Kind(), file)
	if p.refuseOnError(err); err == nil {
		p.conf = conf
	}
}

func (p *importPlan) hasCloudInit() bool {
	return slices.ContainsFunc(pveimport.References(p.conf.Bytes()), func(r pveimport.Reference) bool {
		return r.Kind == pveimport.CloudInit && !r.InSnapshot()
	})
}

// isAbsent distinguishes a missing or unusable volume from a temporarily unresponsive storage.
func isAbsent(err error) bool {
	return errors.Is(err, model.ErrNotFound) || errors.Is(err, model.ErrInvalid)
}

// checkReference returns an error if the guest could not use the target of a reference.
func (p *importPlan) checkReference(ctx context.Context, r pveimport.Reference) error {
	name, isVolume := state.VolumeStorage(r.Volume)
	switch {
	case r.Kind == pveimport.Storage:
		_, err := p.set.Driver(r.Volume)
		return err
	case r.Key == "hookscript":
		return p.Starter.Hooks.Check(ctx, p.id, r.Volume)
	case r.Kind == pveimport.Snippet:
		return p.Runtime.CheckSnippet(ctx, p.id, r.Volume, p.set)
	case !isVolume && r.Key == "rootfs":
		return model.Errorf(model.ErrInvalid,
			"%s is a path of the node; copy it into an image with `mke2fs -t ext4 -d`, and map it with --volume",
			r.Volume)
	case !isVolume:
		return p.checkHostPath(ctx, r.Volume)
	}
	if _, err := p.set.Driver(name); err != nil {
		return err
	}
	if err := p.rules().checkStorage(p, r, name); err != nil {
		return err
	}
	if strings.HasSuffix(r.Volume, ".vmdk") && !storage.IsMedia(r.Volume) {
		file := storage.BaseName(r.Volume)
		return model.Errorf(model.ErrInvalid, "%s has format vmdk, which guests cannot run from; convert it in its "+
			"directory with `qemu-img convert -p -f vmdk -O qcow2 %s %s.qcow2`", r.Volume, file,
			strings.TrimSuffix(file, ".vmdk"))
	}
	_, err := p.set.Lookup(ctx, r.Volume)
	if owner, _ := pveconf.OwnerOf(r.Volume); r.Kind == pveimport.CloudInit && errors.Is(err, storage.ErrNotFound) &&
		owner == p.id {
		i := slices.IndexFunc(p.set.All, func(s pveconf.Storage) bool { return s.ID == name })
		return storage.CheckContent(name, p.set.All[i].Content, storage.Images) // a start creates it
	}
	if err != nil || r.Kind == pveimport.Medium {
		return err
	}
	if user := p.userOf(r.Volume); user != "" {
		return model.Errorf(model.ErrInvalid, "volume %s is also in use as %s", r.Volume, user)
	}
	return nil
}

func (p *importPlan) checkHostPath(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, p.set.Timeout())
	defer cancel()
	_, err := storage.CallOrAbandon(ctx, func() (os.FileInfo, error) { return os.Stat(path) },
		func(cause error) error { return cause })
	if errors.Is(err, os.ErrNotExist) {
		return model.Errorf(model.ErrNotFound, "%s does not exist on node %s", path, p.Node)
	}
	return err
}

// userOf names another guest's use of a volume. Unlike elsewhere, an unused disk counts: its guest may delete it.
func (p *importPlan) userOf(volume string) string {
	if user := p.Volumes.UserOf(volume, p.id); user != "" {
		return user
	}
	name, _ := state.VolumeStorage(volume)
	shared := p.Storages.Shared(name)
	for _, g := range p.Files.List() {
		if g.Err == nil && g.ID != p.id && (shared || g.Node == p.Node) && g.Config.References(volume) {
			return fmt.Sprintf("a volume of guest %s on %s", g.ID, g.Node)
		}
	}
	return ""
}

// checkDisk returns an error if a volume cannot be a complete copy of the guest's disk.
func (p *importPlan) checkDisk(ctx context.Context, r pveimport.Reference) error {
	d, err := p.drive(r)
	if err != nil {
		return err
	}
	name, isVolume := state.VolumeStorage(r.Volume)
	if !isVolume {
		return p.checkHostDisk(ctx, r, d)
	}
	if storage.IsMedia(r.Volume) && !d.ReadOnly { // such as the boot loader of a macOS guest
		return fmt.Errorf("%s is a shared image and cannot be a writable disk; copy it to a volume, and map it with "+
			"--volume OLD=%s:%s/vm-%[3]s-%s.raw", r.Volume, name, p.id, r.Key)
	}
	drv, err := p.set.Driver(name)
	if err != nil {
		return err
	}
	quick, cancel := context.WithTimeout(ctx, p.set.Timeout())
	defer cancel()
	if err := p.checkUnused(quick, r, drv); err != nil {
		return err
	}
	reader, ok := drv.(storage.Copier)
	if !ok {
		p.note("%s: the size and format of %s were not checked", r.Place(), r.Volume)
		return nil
	}
	src, release, err := reader.Source(quick, r.Volume, "")
	if err != nil {
		return err
	}
	defer release()
	if src.Format == storage.Subvolume {
		return p.rules().checkContent(ctx, p, r, src)
	}
	return p.checkContent(ctx, r, src, d.Size)
}

func (p *importPlan) checkUnused(ctx context.Context, r pveimport.Reference, drv storage.Driver) error {
	if storage.IsBase(r.Volume) || storage.IsMedia(r.Volume) {
		return nil
	}
	err := errors.New("its storage has no locks that this node can see")
	if locks, ok := drv.(storage.UseChecker); ok && !storage.Lockless(drv) {
		err = locks.CheckUnused(ctx, r.Volume)
	}
	if errors.Is(err, storage.ErrInUse) {
		return fmt.Errorf("volume %s is in use; stop the guest in Proxmox VE, or wait until the copy is complete",
			r.Volume)
	} else if err != nil {
		p.note("%s: cannot check whether %s is in use (%v); make sure that the guest is stopped in Proxmox VE",
			r.Place(), r.Volume, err)
	}
	return nil
}

// checkContent checks the format and the size of a disk's image.
func (p *importPlan) checkContent(ctx context.Context, r pveimport.Reference, src storage.Source, size int64) error {
	ctx, cancel := storage.WithStallTimeout(ctx, verifyTimeout)
	defer cancel()
	switch err := storage.CheckCopy(ctx, r.Volume, src); {
	case errors.Is(err, model.ErrInvalid) && src.Format == storage.Raw && isDevice(src.File):
		p.note("%s: unless the guest itself wrote that to its disk: %v", r.Place(), err)
	case errors.Is(err, model.ErrInvalid):
		return err
	case err != nil:
		p.note("%s: %s was not checked for damage: %v", r.Place(), r.Volume, err)
	}
	if (r.Key == "tpmstate0" || r.Key == "efidisk0") && src.Format == storage.Raw && src.Size > 0 &&
		filepath.IsAbs(src.File) {
		switch blank, err := qemu.CheckState(ctx, r.Key, r.Volume, src.File); {
		case errors.Is(err, model.ErrInvalid):
			return err
		case err != nil:
			p.note("%s: the content of %s was not checked: %v", r.Place(), r.Volume, err)
		case blank:
			p.note("%s: %s is blank; copy it again unless the guest has never run with it", r.Place(), r.Volume)
		}
	}
	if err := p.checkSize(r, src.Size, size); err != nil {
		return err
	}
	return p.rules().checkContent(ctx, p, r, src)
}

// isDevice reports whether a disk is a block device, which is usually taken over in place and not copied.
func isDevice(file string) bool { return strings.HasPrefix(file, "/dev/") }

func (p *importPlan) checkHostDisk(ctx context.Context, r pveimport.Reference, d pveconf.Disk) error {
	for _, g := range p.Files.List() {
		if g.Err == nil && g.Node == p.Node && g.Config.References(r.Volume) {
			return fmt.Errorf("%s is also a disk of guest %s", r.Volume, g.ID)
		}
	}
	if !strings.HasPrefix(r.Volume, "/dev/disk/by-id/") {
		p.note("%s: %s is a path on the node; make sure that it is the same disk as in Proxmox VE", r.Place(), r.Volume)
	}
	quick, cancel := context.WithTimeout(ctx, p.set.Timeout())
	defer cancel()
	src, err := storage.SourceAt(quick, r.Volume,
		cmp.Or(storage.Format(d.Format), storage.FormatOf(r.Volume, storage.Raw)))
	if errors.Is(err, model.ErrInvalid) {
		return err
	} else if err != nil {
		p.note("%s: the size and format of %s were not checked: %v", r.Place(), r.Volume, err)
		return nil
	}
	return p.checkContent(ctx, r, src, d.Size)
}

// drive returns the drive of a current or pending reference, with the size that its volume must have.
func (p *importPlan) drive(r pveimport.Reference) (pveconf.Disk, error) {
	conf := p.conf
	if pendingChanges, err := conf.Pending(); err == nil && r.Section != "" {
		conf = pendingChanges.Set
	}
	value, _ := conf.Get(r.Key)
	d, err := pveconf.ParseDisk(r.Key, value)
	if efi, _ := conf.EFIDisk(); r.Key == "efidisk0" { // its configured size depends on the storage
		if d.Size = 128 * units.KiB; efi.Type == "4m" {
			d.Size = 528 * units.KiB
		}
	}
	if r.Key == "tpmstate0" { // swtpm shrinks its file
		d.Size = 0
	}
	return d, err
}

func (p *importPlan) checkSize(r pveimport.Reference, size, want int64) error {
	switch {
	case size == 0:
		return fmt.Errorf("volume %s is empty; copy it again", r.Volume)
	case size < want:
		return fmt.Errorf("volume %s has only %s of %s; copy it again, or run `%s` in Proxmox VE if the disk "+
			"was shrunk", r.Volume, units.FormatBytes(size), units.FormatBytes(want), p.rules().proxmox().rescan)
	case want > 0 && size > want+sizeSlack:
		p.note("%s: volume %s has %s instead of %s; make sure that it is the right disk", r.Place(), r.Volume,
			units.FormatBytes(size), units.FormatBytes(want))
	}
	return nil
}
