package installer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

const (
	// target is where the new system is mounted.
	target = "/run/sauh-iso/target"
	// packagePool is the new system's local package repository; see packaging/iso.
	packagePool = "/var/lib/sauh-packages"
)

// ErrUntouched marks a failure before the first write to the disk.
var ErrUntouched = errors.New("no disk was changed")

// installation is one run of Install.
type installation struct {
	Machine
	*Plan
	uefi                        bool
	esp, boot, root             string // partitions
	espUUID, bootUUID, rootUUID string
}

// step is a part of the installation. The text installer translates its title.
type step struct {
	title string
	do    func(context.Context) error
}

// Install erases the plan's disk and installs the system on it. It calls starting before each step.
func (m Machine) Install(ctx context.Context, p *Plan, starting func(title string)) error {
	i := &installation{Machine: m, Plan: p, uefi: m.hasUEFI()}
	i.esp, i.boot, i.root = p.Disk.partition(2), p.Disk.partition(3), p.Disk.partition(4)
	for n, s := range []step{
		{title: "Checking the installation medium", do: i.verify},
		{title: "Erasing and formatting the disk", do: i.format},
		{title: "Copying the system", do: i.unpack},
		{title: "Configuring the system", do: i.configure},
		{title: "Installing Sauh and the boot loader", do: i.installPackages},
		{title: "Finishing", do: i.finish},
	} {
		starting(s.title)
		if err := s.do(ctx); err != nil && n == 0 {
			return fmt.Errorf("%w; %w", err, ErrUntouched)
		} else if err != nil {
			_ = i.unmount(ctx) // so that another attempt can mount it; it may not be mounted
			return fmt.Errorf("%s: %w", strings.ToLower(s.title[:1])+s.title[1:], err)
		}
	}
	return nil
}

func (d Disk) partition(number int) string {
	if strings.TrimRightFunc(d.Name, unicode.IsDigit) != d.Name {
		return fmt.Sprintf("%sp%d", d.Path(), number)
	}
	return fmt.Sprint(d.Path(), number)
}

// verify checks the medium's checksums, and then that the device name still belongs to the disk that the user chose.
func (i *installation) verify(ctx context.Context) error {
	err := i.run(ctx, []string{"env", "--chdir", Medium + "/sauh", "sha256sum", "--check", "--quiet", "SHA256SUMS"})
	if err != nil {
		return fmt.Errorf("the installation medium is damaged: check the ISO's checksum, and write it again (%w)", err)
	}
	disks, err := i.Disks(ctx)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(disks, func(d Disk) bool { return d.String() == i.Disk.String() })
	switch {
	case at < 0:
		return fmt.Errorf("the disk %s was removed or replaced; choose the disk again", i.Disk)
	case disks[at].Contents() != "" && disks[at].Contents() != i.Disk.Contents():
		return fmt.Errorf("%s holds data (%s) that was not shown; choose the disk again",
			i.Disk.Path(), disks[at].Contents())
	case disks[at].has(func(d Disk) bool { return d.MountPoint != "" }):
		return fmt.Errorf("%s is mounted; restart the machine", i.Disk.Path())
	}
	i.Disk = disks[at]
	return i.Disk.Check(disks)
}

// format creates the partitions for both BIOS and UEFI, so that the disk can move to a machine of the other kind.
// /boot is ext4, because GRUB does not replay the log of XFS, and could read stale metadata after a node's reset.
func (i *installation) format(ctx context.Context) (err error) {
	// Wipe the signatures of the old partitions too, so that LVM, ZFS and Ceph do not find their remains.
	wipe := []string{"wipefs", "--all", "--force"}
	for _, part := range i.Disk.Children {
		wipe = append(wipe, part.Path())
	}
	mkfs := []string{"mkfs.xfs", "-q", "-f", "-m", "reflink=1", i.root}
	if i.Ext4 {
		mkfs = []string{"mkfs.ext4", "-q", "-F", i.root}
	}
	disk, settle := i.Disk.Path(), []string{"udevadm", "settle"}
	if err := i.run(ctx, append(wipe, disk), settle,
		[]string{
			"sgdisk", "--clear", "--new=1:0:+1M", "--typecode=1:ef02", "--new=2:0:+512M", "--typecode=2:ef00",
			"--new=3:0:+1G", "--typecode=3:8300", "--new=4:0:" + i.rootEnd(), "--typecode=4:8300",
			"--change-name=4:" + unfinishedLabel, disk,
		},
		settle, []string{"udevadm", "wait", "--timeout=120", i.esp, i.boot, i.root},
		[]string{"wipefs", "--all", "--force", i.esp, i.boot, i.root},
		// With larger clusters, a disk with 4 KiB sectors would get too few of them for FAT32.
		[]string{"mkfs.vfat", "-F", "32", "-s", strconv.Itoa(max(1, 4096/max(i.Disk.SectorBytes, 512))), i.esp},
		[]string{"mkfs.ext4", "-q", "-F", i.boot}, mkfs,
		// GRUB finds the root by its UUID only if udev has made the link.
		[]string{"udevadm", "trigger", "--settle", i.esp, i.boot, i.root},
	); err != nil {
		return err
	}
	if i.espUUID, err = i.uuid(ctx, i.esp); err != nil {
		return err
	}
	if i.bootUUID, err = i.uuid(ctx, i.boot); err != nil {
		return err
	}
	i.rootUUID, err = i.uuid(ctx, i.root)
	return err
}

func (p *Plan) rootType() string {
	if p.Ext4 {
		return "ext4"
	}
	return "xfs"
}

func (i *installation) uuid(ctx context.Context, device string) (string, error) {
	out, err := i.Run(ctx, nil, "blkid", "--probe", "--match-tag=UUID", "--output=value", device)
	return strings.TrimSpace(string(out)), err
}

func (i *installation) unpack(ctx context.Context) error {
	dir := i.path(target)
	bind := func(from, to string) []string { return []string{"mount", "--rbind", "--make-rslave", from, dir + to} }
	return i.run(ctx,
		[]string{"mount", "--mkdir", "--types=" + i.rootType(), i.root, dir},
		[]string{"mount", "--mkdir", "--types=ext4", i.boot, dir + "/boot"},
		[]string{"unsquashfs", "-force", "-no-progress", "-dest", dir, Medium + "/sauh/system.squashfs"},
		[]string{"mount", "--mkdir", "--types=vfat", i.esp, dir + "/boot/efi"},
		bind("/dev", "/dev"), bind("/proc", "/proc"), bind("/sys", "/sys"), bind(Medium, "/mnt"))
}

// runInTarget runs a program in a chroot of the new system.
func (i *installation) runInTarget(ctx context.Context, input string, argv ...string) error {
	_, err := i.Run(ctx, strings.NewReader(input), append([]string{"chroot", i.path(target)}, argv...)...)
	return err
}

func (i *installation) configure(ctx context.Context) error {
	if err := i.writeFiles(); err != nil {
		return err
	}
	// The publisher's APT source and key, if the ISO has them.
	err := os.CopyFS(i.path(target), os.DirFS(i.path(Medium+"/sauh/files")))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	chpasswd := []string{"chpasswd"}
	if i.Hashed {
		chpasswd = append(chpasswd, "--encrypted")
	}
	if err := i.runInTarget(ctx, "root:"+i.Password+"\n", chpasswd...); err != nil {
		return err
	}
	return i.runInTarget(ctx, "", "ssh-keygen", "-A")
}

// installPackages installs Sauh and GRUB. It installs the GRUB package for this machine's firmware, so that updates
// also reach the boot loader.
func (i *installation) installPackages(ctx context.Context) error {
	// The fallback path lets firmware that forgets boot entries, such as VirtualBox's, find the loader.
	grub, answer := "grub-efi-amd64", "grub2/force_efi_extra_removable boolean true"
	install := []string{"grub-install", "--target=x86_64-efi", "--force-extra-removable"}
	if !i.uefi {
		grub, answer = "grub-pc", "grub-pc/install_devices multiselect "+i.stableName(ctx)
		install = []string{"grub-install", "--target=i386-pc", i.Disk.Path()}
	}
	found, _ := filepath.Glob(i.path(target + packagePool + "/" + grub + "_*.deb")) // the pattern is valid
	if len(found) != 1 {
		return fmt.Errorf("the ISO has no package %s", grub)
	}
	if err := i.runInTarget(ctx, grub+" "+answer+"\n", "debconf-set-selections"); err != nil {
		return err
	}
	if err := i.runInTarget(ctx, "", "dpkg", "--install", "/mnt/sauh/sauh.deb",
		packagePool+"/"+filepath.Base(found[0])); err != nil {
		return err
	}
	err := i.runInTarget(ctx, "", install...)
	if err != nil && i.uefi { // some firmware refuses a new boot entry
		err = i.runInTarget(ctx, "", append(install, "--no-nvram")...)
	}
	if err != nil {
		return err
	}
	return i.runInTarget(ctx, "", "update-grub")
}

// stableName returns a name of the disk that does not depend on the order of detection, if it has one. An update of
// GRUB writes to that device.
func (i *installation) stableName(ctx context.Context) string {
	properties, _ := i.Properties(ctx, "block/"+i.Disk.Name) // on an error, fall back to the device path
	links := strings.Fields(properties["DEVLINKS"])
	slices.Sort(links)
	for _, link := range links {
		if strings.HasPrefix(link, "/dev/disk/by-id/") || strings.HasPrefix(link, "/dev/disk/by-path/") {
			return link
		}
	}
	return i.Disk.Path()
}

func (i *installation) unmount(ctx context.Context) error {
	return i.run(context.WithoutCancel(ctx), []string{"umount", "--recursive", i.path(target)})
}

// finish marks the installation as complete, after everything else has reached the disk.
func (i *installation) finish(ctx context.Context) error {
	// Unlike umount, sync reports a failed write.
	dir := i.path(target)
	if err := i.run(ctx, []string{"sync", "--file-system", dir, dir + "/boot", dir + "/boot/efi"}); err != nil {
		return err
	}
	if err := i.unmount(ctx); err != nil {
		return err
	}
	return i.run(ctx, []string{"e2label", i.boot, bootLabel},
		[]string{"sgdisk", "--change-name=4:" + rootLabel, i.Disk.Path()}, []string{"sync", i.Disk.Path()})
}
