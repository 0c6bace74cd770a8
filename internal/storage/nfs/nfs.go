// Package nfs keeps guests' disks as files on an NFS server's export, which each node mounts: Proxmox VE's storage type nfs.
//
// Where a node cannot mount it, QEMU's own client opens the images: [Open] chooses between [Driver], which mounts, and [Direct].
//
// Driver mounts, and says why it cannot; the files are the business of package dir, whose layout and abilities it has. It does not manage the
// server and does not decide who may write an image.
//
// Invariants: only the export that the configuration names is ever used, so nothing is written to the directory below the mount point or to what somebody
// else mounted there; a write that a guest was told of is never given up (hard mounts); no call waits for a server that does not answer. Start reading with
// [New] and [Driver.Activate]; DESIGN.md has the reasons.
package nfs

import (
	"cmp"
	"net"
	"path"
	"regexp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

// Config is one NFS storage, as storage.cfg describes it.
type Config struct {
	Name   string // the storage's id
	Server string // a name or an address
	Export string // absolute, as the server calls it
	Path   string // where it is mounted; "" is /mnt/pve/<Name>
	// Options are as for `mount -o`; see DESIGN.md for what is set without them.
	Options string
	// Client is ByKernel or ByQEMU; "" leaves it to the node. See Open.
	Client string
	// LateWrites: see storage.Features. What the kernel still holds for the server arrives when the network heals.
	LateWrites bool
	// Content lists what may be kept here, "images" among it for disks. nil allows images.
	Content []string
	// ContentOf tells the volumes of containers from those of VMs. It may be nil.
	ContentOf storage.ContentOf
	Waits     *storage.Waits // as in package dir
	// Notes is a directory that a boot empties; there stands what this package has mounted. "": nothing is ever unmounted.
	Notes string
	// Files are passed to package dir. QEMU's built-in client does not preallocate.
	Files dir.Options
}

// Driver implements storage.Driver and all abilities of package dir. It has no state but its Config: whether the export is mounted is
// asked of the kernel each time. It is safe for concurrent use, also with other drivers of the same storage.
type Driver struct {
	cfg     Config
	source  string // "server:/export", as the kernel has it
	options options
	files   *dir.Driver
	system  system
}

var (
	_ storage.Driver      = (*Driver)(nil)
	_ storage.UseChecker  = (*Driver)(nil)
	_ storage.Snapshotter = (*Driver)(nil)
	_ storage.Resizer     = (*Driver)(nil)
	_ storage.Cloner      = (*Driver)(nil)
	_ storage.Copier      = (*Driver)(nil)
	_ storage.Sender      = (*Driver)(nil)
	_ storage.Keeper      = (*Driver)(nil)
	_ storage.Snippeter   = (*Driver)(nil)
)

var serverName = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9.-]*[a-zA-Z0-9])?$`)

// New checks the configuration. It mounts nothing and asks no server.
func New(cfg Config) (*Driver, error) {
	cfg.Path = cmp.Or(cfg.Path, "/mnt/pve/"+cfg.Name)
	files, err := dir.New(dir.Config{
		Name: cfg.Name, Path: cfg.Path, Mountpoint: cfg.Path, Shared: true, LateWrites: cfg.LateWrites, Content: cfg.Content, Waits: cfg.Waits,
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
		return nil, model.Invalidf("export", "%q is not a valid export path: use an absolute path without '.', '..' or a trailing '/'", cfg.Export)
	}
	o, err := parseOptions(cfg.Options)
	if err != nil {
		return nil, err
	}
	return &Driver{cfg: cfg, source: host + ":" + cfg.Export, options: o, files: files, system: kernel{}}, nil
}

// Features tells what the configuration declares.
func (d *Driver) Features() storage.Features { return d.files.Features() }

// Place implements storage.Probed.
func (d *Driver) Place() string { return d.files.Place() }

// Pill implements storage.Driver.
func (d *Driver) Pill(node string) string { return d.files.Pill(node) }
