package guest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
)

const (
	// openBackupTimeout is how long another node may take to read the configuration in a backup.
	openBackupTimeout = 3 * time.Minute
	// maxBootSeconds bounds the time for which a boot test holds memory and volumes.
	maxBootSeconds = 24 * 60 * 60
)

// Restore serves the requests that read a guest's backup: restoring, verifying, and showing its configuration.
type Restore struct {
	restores api.Restores
	catalog  api.BackupCatalog
	guests   api.Guests
	accounts api.Access
	storages api.Storages
	policy   *Policy
}

// NewRestore returns a handler that uses the given dependencies.
func NewRestore(
	restores api.Restores,
	catalog api.BackupCatalog,
	guests api.Guests,
	accounts api.Access,
	storages api.Storages,
	policy *Policy,
) *Restore {
	return &Restore{restores, catalog, guests, accounts, storages, policy}
}

// Routes returns the routes that h serves. A restore is a request to [Lifecycle].
func (h *Restore) Routes() []rest.Route {
	volume := rest.Required(rest.Text("volume"))
	return []rest.Route{
		rest.WithTimeout(openBackupTimeout,
			rest.OnNode("GET /nodes/{node}/vzdump/extractconfig", h.extractConfig, volume)),
		rest.WithTimeout(openBackupTimeout, rest.OnNode("POST /sauh/nodes/{node}/storage/{storage}/verify", h.verify,
			volume, rest.Flag("boot"), rest.Integer("timeout", 1, maxBootSeconds), rest.Text("target-storage"))),
	}
}

func (h *Restore) extractConfig(ctx context.Context, c *rest.Call) (any, error) {
	if err := h.mayRead(ctx, c, c.Args["volume"]); err != nil {
		return nil, err
	}
	return h.restores.BackupConfig(ctx, c.Args["volume"])
}

func (h *Restore) verify(ctx context.Context, c *rest.Call) (any, error) {
	volume, prefix := c.Args["volume"], c.Args["storage"]+":"
	if strings.HasPrefix(volume, "backup/") {
		volume = prefix + volume
	}
	if !strings.HasPrefix(volume, prefix) {
		return nil, rest.InvalidParam("volume", "%q is not a backup on storage %s", volume, c.Args["storage"])
	}
	for _, name := range []string{"timeout", "target-storage"} {
		if c.Args.Has(name) && !c.Args.Bool("boot") {
			return nil, rest.InvalidParam("boot", "missing property - '%s' requires this property", name)
		}
	}
	if err := h.mayRead(ctx, c, volume); err != nil {
		return nil, err
	}
	return h.restores.VerifyBackup(ctx, api.VerifyRequest{
		Volume: volume, Boot: c.Args.Bool("boot"), Storage: c.Args["target-storage"],
		Timeout:   time.Duration(c.Args.Int("timeout", 0)) * time.Second,
		Authorize: func(ctx context.Context, p api.RestorePlan) error { return h.mayBoot(ctx, c, volume, p) },
	})
}

// restore starts the restore of a VM or, with a source, of a container.
func (h *Restore) restore(ctx context.Context, c *rest.Call, archive string, source *api.ContainerSource) (any, error) {
	if archive == "-" {
		return nil, rest.InvalidParam("archive",
			"pipe requires cli environment; use qmrestore or pct restore on the node")
	}
	if err := h.mayRead(ctx, c, archive); err != nil {
		return nil, err
	}
	if _, err := h.guests.Owner(ctx, c.Args.VMID()); err == nil && c.Args.Bool("force") {
		if err := mayOverwrite(c); err != nil { // before the response can reveal the guest's state
			return nil, err
		}
	}
	if err := checkPoolExists(h.accounts, c); err != nil {
		return nil, err
	}
	bandwidth, err := bandwidthRequest(c)
	if err != nil {
		return nil, err
	}
	return h.restores.RestoreBackup(ctx, api.GuestRestoreRequest{
		Kind: c.Kind, VMID: c.Args.VMID(), Archive: archive, Storage: c.Args["storage"], Pool: c.Args["pool"],
		Force: c.Args.Bool("force"), Unique: c.Args.Bool("unique"), Start: c.Args.Bool("start"),
		HAManaged: c.Args.Bool("ha-managed"), Bandwidth: bandwidth, Params: settingsOf(c), Container: source,
		Notes: c.Warnings(), GuestOnly: c.Args.Bool("guest-only"), Caller: c.Caller,
		Authorize: func(ctx context.Context, p api.RestorePlan) error {
			return cmp.Or(h.checkRestoredNetworks(c, p), h.authorizeRestore(ctx, c, p))
		},
	})
}

// isRestore reports whether a request to create a guest names a backup.
func isRestore(c *rest.Call) bool {
	if c.Kind == model.CT {
		return c.Args.Bool("restore")
	}
	return c.Args.Has("archive")
}

// mayRead checks the access to a backup. A path of the node is only for root.
func (h *Restore) mayRead(ctx context.Context, c *rest.Call, archive string) error {
	if c.Caller.ID() == access.Root {
		return nil
	}
	storage, _, isVolume := strings.Cut(archive, ":")
	if _, isStream := vzdump.StreamSocket(archive); !isVolume || isStream || path.IsAbs(archive) {
		return model.Errorf(model.ErrForbidden,
			"Permission check failed (only root can pass arbitrary filesystem paths)")
	}
	if err := c.Caller.NeedAny("/storage/"+storage, "Datastore.Allocate", "Datastore.AllocateSpace"); err != nil {
		return err // before the response can reveal which backups exist
	}
	info, err := h.catalog.Find(ctx, archive)
	if err != nil {
		return err
	}
	return api.MayUseBackup(c.Caller, storage, info)
}

// authorizeRestore applies the permission checks of a new guest to the configuration that is about to be restored.
func (h *Restore) authorizeRestore(ctx context.Context, c *rest.Call, p api.RestorePlan) error {
	if c.Caller.ID() == access.Root {
		return nil
	}
	pool := c.Args["pool"]
	var err error
	if p.Replaced != nil {
		pool, err = "", mayOverwrite(c) // privileges on a pool count only for a guest that is in it
	} else if err = needOnGuest(c, pool, "VM.Allocate"); err == nil {
		err = checkNoLeftovers(ctx, h.guests, h.storages, c, c.Args.VMID())
	}
	if err != nil {
		return err
	}
	if err := h.authorizeSettings(ctx, c, pool, p); err != nil {
		return fmt.Errorf("%w; the restored configuration requires this", err)
	}
	return nil
}

// mayOverwrite checks the privileges on an existing guest that a restore replaces.
func mayOverwrite(c *rest.Call) error {
	var also []string
	if c.Args.Has("pool") { // the pool's users get access to the guest
		also = append(also, "VM.Allocate")
	}
	if c.Args.Bool("start") {
		also = append(also, "VM.PowerMgmt")
	}
	if err := c.Caller.NeedAny(rest.GuestPath(c), "VM.Allocate", "VM.Backup"); err != nil || also == nil {
		return err
	}
	return c.Caller.Need(rest.GuestPath(c), also...)
}

// authorizeSettings checks each setting of a restored guest. A setting that the replaced guest already has needs no
// VM.Config privilege, so that VM.Backup is enough to restore a guest to an earlier state. All other privileges are
// required as for a new guest.
func (h *Restore) authorizeSettings(ctx context.Context, c *rest.Call, pool string, p api.RestorePlan) error {
	need := func(privilege string) error { return needOnGuest(c, pool, privilege) }
	if p.Kind == model.CT {
		if err := mayChangeRootOnly(c, plainContainer(), p.Values); err != nil {
			return err
		}
	}
	if p.Kind == model.CT && p.Replaced != nil {
		if err := mayChangeRootOnly(c, withoutLock(p.Replaced), p.Values); err != nil {
			return err
		}
	}
	if err := authorizeChangedKeys(c, need, volumeOwner(c, pool), p); err != nil {
		return err
	}
	if p.Firewall {
		if err := need("VM.Config.Network"); err != nil {
			return err
		}
	}
	if err := mayAttach(ctx, h.guests, c, p.Values); err != nil {
		return err
	}
	return h.policy.mayTag(ctx, c, p.Replaced["tags"], p.Values["tags"])
}

// authorizeChangedKeys checks the settings that a restore sets, and those that it removes from the replaced guest.
func authorizeChangedKeys(c *rest.Call, need func(privilege string) error, owner model.VMID, p api.RestorePlan) error {
	for _, key := range slices.Sorted(maps.Keys(p.Values)) {
		value, needed := p.Values[key], need
		if key == "unprivileged" || p.Replaced != nil && !c.Args.Has(key) && isUnchanged(key, p.Replaced[key], value) {
			needed = func(string) error { return nil }
		}
		if err := maySetKey(c, needed, owner, key, value); err != nil {
			return err
		}
	}
	for _, key := range slices.Sorted(maps.Keys(p.Replaced)) {
		base, _, _ := pveconf.SplitIndex(key)
		_, stays := p.Values[key]
		// Volumes that the backup lacks are kept as unused. A lock and a parent snapshot are not settings.
		if stays || namesVolume(base) || key == "lock" || !pveconf.KeysOf(p.Kind).Settable(key) {
			continue
		}
		if err := maySetKey(c, need, owner, key, ""); err != nil {
			return fmt.Errorf("%w, to remove '%s' from the guest", err, key)
		}
	}
	return nil
}

// isUnchanged reports whether a restore leaves a setting as it is, apart from the values that every restore
// regenerates.
func isUnchanged(key, old, restored string) bool {
	if key == "vmgenid" || key == "description" { // the description lists the omitted disks
		return true
	}
	was, err := pveconf.ParseDisk(key, old)
	is, err2 := pveconf.ParseDisk(key, restored)
	if base, _, _ := pveconf.SplitIndex(key); !namesVolume(base) || err != nil || err2 != nil ||
		was.CDROM && !strings.HasSuffix(was.Volume, ":cloudinit") {
		return old == restored
	}
	return slices.Equal(diskOptions(was), diskOptions(is))
}

// diskOptions lists the options of a disk that do not describe its volume, such as its rate limits.
func diskOptions(d pveconf.Disk) (options []string) {
	for _, p := range d.Props.Without("file", "volume", "format", "size") {
		if p.Key != "backup" || d.NoBackup { // a backup adds backup=1, which is the default
			options = append(options, p.Key+"="+p.Value)
		}
	}
	slices.Sort(options)
	return options
}

// mayBoot checks a boot test: its guest uses memory and storage like another copy of the guest in the backup.
func (h *Restore) mayBoot(ctx context.Context, c *rest.Call, volume string, p api.RestorePlan) error {
	if c.Caller.ID() == access.Root {
		return nil
	}
	info, err := h.catalog.Find(ctx, volume)
	if err != nil {
		return err
	}
	if err := c.Caller.Need("/vms/"+info.VMID.String(), "VM.Allocate", "VM.PowerMgmt"); err != nil {
		return err
	}
	for key, value := range p.Values {
		if base, _, _ := pveconf.SplitIndex(key); !namesVolume(base) {
			continue
		}
		for _, volume := range volumesOf(value) {
			if err := mayUseVolume(c, 0, volume); err != nil {
				return err
			}
		}
	}
	if p.Kind == model.CT {
		return mayChangeRootOnly(c, plainContainer(), p.Values)
	}
	return nil
}
