package qemuvm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/crypt"
	"sauh.dev/sauh/internal/core/iso9660"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// CloudInitVolume returns the allocation request for the cloud-init volume of guest id.
func CloudInitVolume(id model.VMID, format storage.Format) storage.Allocation {
	return storage.Allocation{
		VMID: id, Name: "vm-" + id.String() + "-cloudinit", Format: format, Size: cloudinit.DriveSize,
	}
}

// CloudInitDrive returns a guest's cloud-init drive, if it has one.
func CloudInitDrive(conf *pveconf.Guest) (pveconf.Disk, bool) {
	for _, d := range conf.Drives() {
		if d.CloudInit() {
			return d, true
		}
	}
	return pveconf.Disk{}, false
}

// EnsureCloudInit creates a guest's cloud-init volume if it is missing. No data is lost, because its content is
// generated from the configuration.
func EnsureCloudInit(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set) error {
	d, ok := CloudInitDrive(conf)
	if !ok {
		return nil
	}
	name, _ := state.VolumeStorage(d.Volume)
	drv, err := set.Driver(name)
	if err != nil {
		return fmt.Errorf("%s: %w", d.Key, err)
	}
	if set.Assumes(d.Volume) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	if _, err = drv.Lookup(ctx, d.Volume); !errors.Is(err, storage.ErrNotFound) {
		return err
	}
	format := storage.Format(strings.TrimPrefix(path.Ext(d.Volume), "."))
	v, err := drv.Allocate(ctx, CloudInitVolume(id, format))
	if err == nil && v.ID != d.Volume {
		return errors.Join(model.Errorf(model.ErrNotFound, "%s: volume %s does not exist", d.Key, d.Volume),
			drv.Delete(ctx, v.ID))
	}
	return err
}

// writeCloudInit generates the guest's cloud-init drive, and returns the settings that it contains. The drive must not
// be in use: the caller is about to start the guest, or has ejected the medium. It returns storage.ErrInUse if a QEMU
// on another node has it open.
func (s *Runtime) writeCloudInit(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set, logf guest.Logf,
) (settings map[string]string, err error) {
	d, ok := CloudInitDrive(conf)
	if !ok {
		return nil, nil
	}
	s.Snippets.CatchUp(ctx, conf, set)
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	image, err := s.cloudInitImage(ctx, id, conf, d, set, func(note string) { logf("NOTE: %s", note) })
	if err != nil {
		return nil, err
	}
	attached, err := set.Attach(ctx, d.Volume)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", d.Key, err)
	}
	if err := qemu.WriteImage(ctx, attached.Path, attached.Format, image, s.CloudInitFile(id)); err != nil {
		return nil, fmt.Errorf("%s: %w", d.Key, err)
	}
	return cloudinit.Settings(conf), nil
}

// cloudInitImage generates the content of the cloud-init drive d.
func (s *Runtime) cloudInitImage(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, d pveconf.Disk, set storages.Set, note func(string),
) ([]byte, error) {
	custom, err := s.Snippets.CloudInit(ctx, id, conf.CloudInit().Custom, set, note)
	if err != nil {
		return nil, err
	}
	label, files, err := cloudInitOf(id, conf, s.Networks).Files(custom)
	if err != nil {
		return nil, err
	}
	image, err := iso9660.Image(label, files)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", d.Key, err)
	}
	return image, nil
}

// ReadMedia returns the content of a running guest's cloud-init media, by volume. It may differ from what the current
// configuration would generate.
func (s *Runtime) ReadMedia(
	ctx context.Context, id model.VMID, disks []qemumigrate.Disk, set storages.Set,
) (map[string][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	out := map[string][]byte{}
	for _, d := range disks {
		if !d.ReadOnly {
			continue
		}
		image, err := set.Attach(ctx, d.Volume)
		if err != nil {
			return nil, err
		}
		if out[d.Volume], err = qemu.ReadImage(ctx, image.Path, image.Format, s.CloudInitFile(id)); err != nil {
			return nil, err
		}
		if n := len(out[d.Volume]); n > cloudinit.DriveSize {
			return nil, model.Errorf(model.ErrInvalid,
				"%s is too large for a cloud-init drive (%d bytes); stop the guest and migrate it offline", d.Volume, n)
		}
	}
	return out, nil
}

// CloudInitFile returns the path of the temporary file for reading or writing a guest's cloud-init drive. Its user must
// hold the guest's lock.
func (s *Runtime) CloudInitFile(id model.VMID) string {
	return filepath.Join(s.Paths.QEMURun(), id.String()+".cloudinit")
}

// DropCloudInit deletes the stale cloud-init volumes that a guest now on another node left here, before a new one is
// created. It returns storage.ErrInUse if a process has one open, which means that the storage is in fact shared.
func DropCloudInit(ctx context.Context, id model.VMID, drv storage.Driver) error {
	all, err := drv.List(ctx)
	if err != nil {
		return err
	}
	for _, v := range all {
		if v.VMID != id || !pveconf.IsCloudInit(v.ID) {
			continue
		}
		if err := drv.Delete(ctx, v.ID); err != nil && !errors.Is(err, storage.ErrNotFound) {
			return err
		}
	}
	return nil
}

// cloudInitOf returns a guest's cloud-init settings on this node.
func cloudInitOf(id model.VMID, conf *pveconf.Guest, networks *guestnet.Service) cloudinit.Guest {
	g := cloudinit.New(id, conf, guestResolvers(os.DirFS("/")))
	if server, domain, ok := networks.Resolver(conf); ok {
		return g.WithResolver(server.String(), domain)
	}
	return g
}

// guestResolvers returns the node's DNS settings for guests without their own. If the node uses only a local
// resolver, which a guest cannot reach, they are that resolver's upstream servers.
func guestResolvers(root fs.FS) cloudinit.Node {
	n := readResolvers(root, "etc/resolv.conf")
	for _, upstream := range []string{
		"run/systemd/resolve/resolv.conf", "run/NetworkManager/no-stub-resolv.conf", "run/dnsmasq/resolv.conf",
	} {
		if len(n.NameServers) == 0 {
			n.NameServers = readResolvers(root, upstream).NameServers
		}
	}
	return n
}

// readResolvers reads a resolv.conf(5) without the addresses that are valid only on this node.
func readResolvers(root fs.FS, file string) cloudinit.Node {
	text, _ := fs.ReadFile(root, file) // a missing file has no settings
	var n cloudinit.Node
	for line := range strings.Lines(string(text)) {
		f := strings.Fields(line)
		switch {
		case len(f) < 2:
		case f[0] == "nameserver" && len(n.NameServers) < 3: // the C library uses at most three
			if a, err := netip.ParseAddr(f[1]); err == nil && !a.IsLoopback() && !a.IsUnspecified() && a.Zone() == "" {
				n.NameServers = append(n.NameServers, f[1])
			}
		case (f[0] == "search" || f[0] == "domain") && f[1] != ".": // systemd-resolved writes "." for none
			n.SearchDomain = f[1]
		}
	}
	return n
}

// HashPassword returns the stored form of cipassword. Windows guests need the plain text.
func HashPassword(password, ostype string) string {
	if crypt.IsHash(password) || strings.HasPrefix(ostype, "w") {
		return password
	}
	var salt [crypt.MaxSalt]byte
	_, _ = rand.Read(salt[:]) // crypto/rand never fails on Linux
	return crypt.SHA512(password, crypt.Salt(salt[:]))
}

// EmptyDrive is the configuration value of a drive without a medium.
const EmptyDrive = state.EmptyDrive
