// Package nfs stores guests' disks as files on an NFS export, like Proxmox VE's storage type nfs.
//
// [Open] chooses between [Driver], which mounts the export, and [Direct], which uses QEMU's built-in client on nodes
// that cannot mount it. Driver only mounts and explains failures; package dir manages the files and provides the layout
// and capabilities. The package does not manage the server and does not decide which node may write an image.
//
// Invariants:
//
//   - Only the configured export is used. Nothing is written to the directory below the mount point, or to another file
//     system mounted there.
//   - An acknowledged write is never discarded (hard mounts).
//   - No call blocks on an unresponsive server.
//
// Start reading with [New] and [Driver.Activate]; DESIGN.md has the reasons.
package nfs

import (
	"cmp"
	"net"
	"path"
	"regexp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/mount"
)

// Config is one NFS storage, as storage.cfg describes it.
type Config struct {
	Name   string // the storage's ID
	Server string // a name or an address
	Export string // absolute path on the server
	Path   string // where it is mounted; "" is /mnt/pve/<Name>
	// Options are as for `mount -o`; see DESIGN.md for the defaults.
	Options string
	// Client is ByKernel or ByQEMU; "" leaves it to the node. See Open.
	Client string
	// LateWrites means that writes may still reach the server after their guest was frozen or killed: those queued in
	// the kernel arrive when the network recovers. See storage.Features.
	LateWrites bool
	// Content lists the allowed content types; disks need "images". nil allows images.
	Content []string
	// ContentOf distinguishes the volumes of containers from those of VMs. It may be nil.
	ContentOf    storage.ContentOf
	BlockedCalls *storage.BlockedCalls // as in package dir
	RecordDir    string                // see mount.Records.Dir
	// Files are passed to package dir. QEMU's built-in client does not preallocate.
	Files dir.Options
}

// Driver implements storage.Driver and the capabilities of package dir. Its only state is its Config: each call checks
// the kernel's mount table. It is safe for concurrent use, also with other drivers of the same storage.
type Driver struct {
	cfg     Config
	source  string // "server:/export", as in the mount table
	options options
	files   *dir.Driver
	system  system
}

var (
	_ storage.Driver       = (*Driver)(nil)
	_ storage.UseChecker   = (*Driver)(nil)
	_ storage.Snapshotter  = (*Driver)(nil)
	_ storage.Resizer      = (*Driver)(nil)
	_ storage.Cloner       = (*Driver)(nil)
	_ storage.Copier       = (*Driver)(nil)
	_ storage.Sender       = (*Driver)(nil)
	_ storage.FileStore    = (*Driver)(nil)
	_ storage.SnippetStore = (*Driver)(nil)
	_ mount.Mounter        = (*Driver)(nil)
)

var serverName = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9.-]*[a-zA-Z0-9])?$`)

// New validates the configuration. It neither mounts the export nor contacts the server.
func New(cfg Config) (*Driver, error) {
	cfg.Path = cmp.Or(cfg.Path, "/mnt/pve/"+cfg.Name)
	files, err := dir.New(dir.Config{
		Name: cfg.Name, Path: cfg.Path, Mountpoint: cfg.Path, Shared: true, LateWrites: cfg.LateWrites,
		Content: cfg.Content, BlockedCalls: cfg.BlockedCalls,
		ContentOf: cfg.ContentOf,
		Options:   cfg.Files,
	})
	if err != nil {
		return nil, err
	}
	host := cfg.Server
	if ip := net.ParseIP(cfg.Server); ip != nil && ip.To4() == nil {
		host = "[" + cfg.Server + "]"
	} else if ip == nil && !serverName.MatchString(cfg.Server) {
		return nil, model.Invalidf("server", "%q is not a valid server name or address", cfg.Server)
	}
	if !path.IsAbs(cfg.Export) || path.Clean(cfg.Export) != cfg.Export {
		return nil, model.Invalidf("export",
			"%q is not a valid export path: use an absolute path without '.', '..' or a trailing '/'", cfg.Export)
	}
	o, err := parseOptions(cfg.Options)
	if err != nil {
		return nil, err
	}
	return &Driver{cfg: cfg, source: host + ":" + cfg.Export, options: o, files: files, system: kernel{}}, nil
}

// Features implements storage.Driver.
func (d *Driver) Features() storage.Features { return d.files.Features() }

// Place implements storage.Probed.
func (d *Driver) Place() string { return d.files.Place() }

// FenceMarkerPath implements storage.Driver.
func (d *Driver) FenceMarkerPath(node string) string { return d.files.FenceMarkerPath(node) }
