package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/ct/inroot"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/storage"
)

// bareSize is a mount point that starts with a size in GiB and has no storage.
var bareSize = regexp.MustCompile(`^[0-9]+(\.[0-9]+)?(,|$)`)

// containers restores containers, from the files in an archive or from the images in a repository.
type containers struct{ *Service }

func (s containers) plan(ctx context.Context, j *job) error {
	if c := j.Container; c != nil && (c.Password != "" || c.SSHKeys != "") {
		j.warn("password and ssh-public-keys have no effect: a restored container keeps its own")
	}
	losses, err := provision.AdaptContainer(j.conf)
	if err != nil {
		return err
	}
	for _, loss := range losses {
		j.warn("%s is not restored: %s", loss.What, loss.Why)
	}
	if err := errors.Join(s.renewAddresses(j), replaceLayout(j)); err != nil {
		return err
	}
	params := maps.Clone(j.Params)
	for key, value := range params {
		if pveconf.IsMountKey(key) && bareSize.MatchString(value) {
			params[key] = cmp.Or(j.Storage, defaultStorage) + ":" + value
		}
	}
	sizes, err := s.Creator.OverrideContainer(ctx, j.VMID, j.conf, params)
	if err != nil {
		return err
	}
	mounts := j.conf.Container().Mounts
	if len(mounts) == 0 || mounts[0].Key != "rootfs" || mounts[0].Bind() {
		return model.Invalidf("rootfs",
			"the backup's configuration has no root volume; add --rootfs STORAGE:SIZE_IN_GIB")
	}
	for i, m := range mounts {
		if slices.ContainsFunc(mounts[:i], func(other pveconf.Mount) bool { return other.Path == m.Path }) {
			return model.Invalidf(m.Key, "another volume is already mounted at %s; override the mount points", m.Path)
		}
		if err := planMount(j, m, sizes[m.Key]); err != nil {
			return err
		}
	}
	if err := s.chooseFormats(j); err != nil {
		return err
	}
	for _, d := range j.manifest.Disks {
		if !slices.ContainsFunc(j.volumes, func(v volume) bool { return v.device == d.Device }) {
			j.warn("the backup's configuration does not use its image %q, which is not restored", d.Device)
		}
	}
	if planned, err := j.planned(); err != nil {
		return err
	} else if err := lxcct.Validate(j.VMID, planned); err != nil && !j.bootTest {
		j.warn("correct this setting after the restore: %v", err)
	}
	return nil
}

// chooseFormats selects volume formats that support snapshots if those of the original container did.
func (s containers) chooseFormats(j *job) error {
	for i, v := range j.volumes {
		format, err := s.Creator.ContainerFormat(v.storage, s.Creator.FormatLike(j.saved.Config, v.key))
		if err != nil {
			return err
		}
		j.volumes[i].format = format
	}
	return nil
}

// hasImages distinguishes a backup in a repository from an archive, which has files.
func hasImages(j *job) bool { return len(j.manifest.Disks) > 0 }

func (s containers) renewAddresses(j *job) error {
	for _, nic := range j.conf.Container().NICs {
		if !j.Unique && nic.MAC != "" {
			continue
		}
		props := nic.Props.Set("hwaddr", state.RandomMAC(s.Creator.Datacenter()))
		if err := j.conf.Set(nic.Key, pveconf.KeysOf(model.CT).Print(nic.Key, props)); err != nil {
			return err
		}
	}
	return nil
}

// replaceLayout removes the mount points of an archive if the request has its own, as in Proxmox VE. Each file then
// goes to the volume that is mounted at its path.
func replaceLayout(j *job) error {
	if hasImages(j) || !slices.ContainsFunc(slices.Collect(maps.Keys(j.Params)), pveconf.IsMountKey) {
		return nil
	}
	if j.Params["rootfs"] == "" {
		return model.Invalidf("rootfs",
			"mount points configured, but 'rootfs' not set; add --rootfs STORAGE:SIZE_IN_GIB")
	}
	for _, m := range j.conf.Container().Mounts {
		if j.conf.Delete(m.Key); j.Params[m.Key] == "" {
			j.note("the mount point %s (%s) is not restored, because the request replaces all mount points; "+
				"any of its files in the backup are restored to the same path", m.Key, m.Path)
		}
	}
	return nil
}

// planMount adds the volume for a mount point. requested is its size in the request, or 0.
func planMount(j *job, m pveconf.Mount, requested int64) error {
	image := slices.IndexFunc(j.manifest.Disks, func(d backup.Disk) bool { return d.Device == m.Key })
	_, overridden := j.Params[m.Key]
	backedUpAtSamePath := func(saved pveconf.Mount) bool { return saved.Path == m.Path && j.hasData(saved.Key) }
	switch {
	case m.Bind() && image < 0 && !slices.ContainsFunc(j.saved.Config.Container().Mounts, backedUpAtSamePath):
		if !j.bootTest && !overridden {
			j.note("%s (%s) is a bind mount of %s, whose files are not in the backup", m.Key, m.Path, m.Volume)
		}
		return nil
	case m.Bind() || overridden && requested == 0:
		return model.Invalidf(m.Key, "a restore writes only to new volumes; use STORAGE:SIZE_IN_GIB, and attach %s "+
			"afterwards", m.Volume)
	case image < 0 && hasImages(j) && j.hasData(m.Key):
		return model.Errorf(model.ErrInvalid, "the backup has no data for %s", m.Key)
	case image < 0 && !overridden && !j.hasData(m.Key):
		if j.bootTest {
			j.conf.Delete(m.Key)
			return nil
		}
		report := j.warn
		if m.NoBackup { // the user excluded it from backups on purpose
			report = j.note
		}
		report("%s (%s) is not in the backup and gets an empty volume", m.Key, m.Path)
	}
	v := volume{key: m.Key, size: cmp.Or(requested, storage.RoundUp(m.Size, units.MiB))}
	if image >= 0 {
		saved := j.manifest.Disks[image].Size
		if v.device, v.size = m.Key, cmp.Or(requested, saved); v.size < saved {
			return model.Invalidf(m.Key,
				"the volume in the backup has %s and cannot shrink; request at least that much",
				units.FormatBytes(saved))
		}
	} else if v.size == 0 {
		v.size = pveconf.UnlimitedSize
		j.warn("%s has no size in the backup and gets %s; to choose, use --rootfs and --mpN", m.Key,
			units.FormatBytes(v.size))
	}
	if v.storage, _ = state.VolumeStorage(m.Volume); !overridden {
		v.storage = storageFor(j, m.Key, v.storage)
	}
	j.volumes = append(j.volumes, v)
	_, err := j.driver(m.Key, v.storage)
	return err
}

// storageFor prefers the request's storage, then the volume's former one, then Proxmox VE's default.
func storageFor(j *job, key, former string) string {
	usable := func(name string) bool { _, err := j.driver(key, name); return err == nil }
	if j.Storage == "" && !usable(former) && usable(defaultStorage) {
		j.note("%s goes to storage %s, because %s cannot hold it on this node", key, defaultStorage, former)
		return defaultStorage
	}
	return cmp.Or(j.Storage, former)
}

func (v volume) image() lxc.Image {
	return lxc.Image{Path: v.file.Path, Format: storage.Format(v.file.Format)}
}

func (s containers) fill(ctx context.Context, j *job, logf guest.Logf) error {
	if hasImages(j) {
		return s.fillImages(ctx, j, logf)
	}
	var volumes []lxc.TreeVolume
	for _, m := range j.conf.Container().Mounts {
		if i := slices.IndexFunc(j.volumes, func(v volume) bool { return v.key == m.Key }); i >= 0 {
			volumes = append(volumes, lxc.TreeVolume{Key: m.Key, Path: m.Path, Image: j.volumes[i].image()})
		}
	}
	err := lxc.CreateTree(ctx, s.Creator.RunDir, volumes, func(root *os.File) error {
		t := &backup.Tree{Root: root, IgnoreErrors: j.Container != nil && j.Container.IgnoreUnpackErrors}
		return s.Engine.Restore(ctx, j.location, j.name, backup.RestoreRequest{Tree: t})
	})
	if errors.Is(err, storage.ErrNoSpace) && !j.bootTest {
		return fmt.Errorf("%w; --rootfs STORAGE:SIZE_IN_GIB and --mpN set the sizes", err)
	}
	return err
}

func (s containers) fillImages(ctx context.Context, j *job, logf guest.Logf) error {
	if j.Container != nil && j.Container.IgnoreUnpackErrors {
		logf("NOTE: ignore-unpack-errors has no effect, because the backup has images and nothing is unpacked")
	}
	if err := s.Engine.Restore(ctx, j.location, j.name, j.images()); err != nil {
		return err
	}
	for _, v := range j.volumes {
		if err := s.prepareImage(ctx, j, v); err != nil {
			return fmt.Errorf("%s: %w", v.key, err)
		}
	}
	return nil
}

// prepareImage gives a volume a file system that fills it and that the container can use.
func (s containers) prepareImage(ctx context.Context, j *job, v volume) error {
	dir := s.Creator.RunDir
	if v.device == "" {
		return lxc.WithVolume(ctx, dir, v.image(), lxc.VolumeOptions{Format: true}, func(*os.File) error { return nil })
	}
	if slices.ContainsFunc(j.manifest.Disks, func(d backup.Disk) bool {
		return d.Device == v.device && d.Size < v.size
	}) {
		if err := lxc.Grow(ctx, dir, v.image()); err != nil {
			return err
		}
	}
	if j.conf.Container().Unprivileged || !j.saved.Config.Container().Unprivileged {
		return nil
	}
	return lxc.WithVolume(ctx, dir, v.image(), lxc.VolumeOptions{ReadOnly: true}, func(root *os.File) error {
		if inroot.New(root).Owner() != 0 {
			return model.Invalidf("unprivileged", "the volume has the shifted owners of an unprivileged container; "+
				"restore it as unprivileged, back it up to an archive, and restore that as privileged")
		}
		return nil
	})
}
