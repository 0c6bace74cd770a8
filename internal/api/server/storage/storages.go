package storage

import (
	"cmp"
	"context"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Storages serves storage definitions and their volumes.
type Storages struct {
	storages api.Storages
	backups  api.BackupCatalog
	tasks    api.Tasks
}

// NewStorages returns a handler that uses the given dependencies.
func NewStorages(storages api.Storages, backups api.BackupCatalog, tasks api.Tasks) *Storages {
	return &Storages{storages: storages, backups: backups, tasks: tasks}
}

// Routes returns the routes that h serves.
func (h *Storages) Routes() []rest.Route {
	content := func(method string) string { return method + " /nodes/{node}/storage/{storage}/content" }
	changeable := []rest.Param{
		rest.Text("content"), rest.Text("nodes"), rest.Flag("disable"), rest.OneOf("late-writes", "yes", "no"),
		rest.Flag("shared"), rest.Text("is_mountpoint"), rest.Text("server"), rest.Text("options"),
		rest.NoSchema(rest.OneOf("client", "kernel", "qemu")),
		rest.Text("pool"), rest.Text("blocksize"), rest.Flag("sparse"), rest.Flag("saferemove"),
		rest.Text("namespace"), rest.Text("monhost"), rest.Text("username"),
		rest.OneOf("format", "raw", "qcow2", "subvol", "vmdk"),
		rest.OneOf("preallocation", "off", "metadata", "falloc", "full"),
		rest.Text("content-dirs"), rest.Flag("mkdir"), rest.Flag("create-base-path"), rest.Flag("create-subdirs"),
		rest.Text("bwlimit"), rest.Text("prune-backups"), rest.Integer("max-protected-backups", -1, math.MaxInt32),
		rest.Flag("snapshot-as-volume-chain"), rest.Text("mountpoint"), rest.Flag("tagged_only"), rest.Flag("krbd"),
		rest.Text("saferemove_throughput"), rest.Integer("saferemove-stepsize", 1, 32), rest.Text("data-pool"),
	}
	changeable = append(changeable, repositoryParams()...)
	types := rest.NoSchema(rest.OneOf("type", pveconf.StorageTypeNames()...))
	known := append(strings.Fields("btrfs cephfs cifs esxi iscsi iscsidirect pbs zfs"), pveconf.StorageTypeNames()...)
	anyType := rest.NoSchema(rest.OneOf("type", slices.Compact(slices.Sorted(slices.Values(known)))...))
	fixed := []rest.Param{
		rest.Required(rest.Text("storage")), rest.Required(types), rest.Text("path"), rest.Text("export"),
		rest.Text("vgname"), rest.Text("thinpool"), rest.Text("base"),
		rest.OneOf("backend", "dir", "s3", "sftp"), rest.Text("bucket"), rest.Text("prefix"),
	}
	return append([]rest.Route{
		rest.Handle("GET /storage", h.storageConfig, anyType),
		rest.Handle("POST /storage", h.storageAdd, slices.Concat(fixed, changeable)...),
		rest.Handle("GET /storage/{storage}", h.storageGet),
		rest.Handle("PUT /storage/{storage}", h.storageSet,
			append([]rest.Param{rest.Text("delete"), rest.Text("digest"), rest.Secret(rest.Text("new-password"))},
				changeable...)...),
		rest.Handle("DELETE /storage/{storage}", h.storageRemove),
		rest.OnNode("GET /nodes/{node}/storage", h.storageList, rest.Text("storage"), rest.Text("content"),
			rest.Flag("enabled"), rest.Flag("format"), rest.Text("target")),
		rest.OnNode("GET /nodes/{node}/storage/{storage}/status", h.storageStatus),
		rest.OnNode("GET /sauh/nodes/{node}/storage", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.storages.ListStorages(ctx))
		}),
		rest.OnNode(content("GET"), h.content, rest.Text("content"), rest.VMID()),
		rest.OnNode(content("GET")+"/{volume...}", h.volume),
		rest.OnNode("GET /sauh/nodes/{node}/storage/{storage}/path", func(
			_ context.Context, c *rest.Call,
		) (any, error) {
			id, err := volumeID(c)
			if err != nil {
				return nil, err
			}
			return h.storages.PlannedPath(id)
		}, rest.Required(rest.Text("volume"))),
		rest.OnNode("GET /sauh/nodes/{node}/storage/{storage}/users", h.fileUsers, rest.Required(rest.Text("volume"))),
		rest.WithTimeout(allocateTimeout, rest.OnNode(content("POST"), h.allocate, rest.NoSchema(rest.Text("filename")),
			rest.Required(rest.Text("size")), rest.Required(rest.VMID()), rest.OneOf("format", "raw", "qcow2"))),
		rest.OnNode(content("DELETE")+"/{volume...}", h.free, rest.Integer("delay", 1, 30)),
	}, h.backupRoutes()...)
}

// allocateTimeout bounds a forwarded allocation, which may have to zero the volume: 4 TB at 200 MB/s.
const allocateTimeout = 6 * time.Hour

// warnIgnored names the options of a request that have no effect on a storage with these keys.
func warnIgnored(c *rest.Call, kind string, keys map[string]string) {
	section := pveconf.Section{Type: kind}
	for key, value := range keys {
		if value != "" {
			section = section.With(key, value)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if why := pveconf.IgnoredStorageOption(section, key); why != "" && key != "type" && c.Args.Has(key) {
			c.Warn("%s is stored but has no effect: %s", key, why)
		}
	}
}

func noStorage(name string) error { return rest.NotFoundf("storage '%s' does not exist", name) }

func (h *Storages) storageConfig(ctx context.Context, c *rest.Call) (any, error) {
	list, err := h.storages.ListStorages(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, si := range render.VisibleStorages(c, list) {
		if c.Args.Has("type") && c.Args["type"] != si.Type {
			continue
		}
		out = append(out, storageSection(si))
	}
	return out, nil
}

// storageSection returns a storage's section of storage.cfg, plus the implicit values that all clients expect.
func storageSection(si api.StorageInfo) rest.Object {
	o := rest.Object{}
	for key, value := range si.Keys {
		switch key {
		case "disable", "saferemove", "sparse", "mkdir", "create-base-path", "create-subdirs", "krbd", "tagged_only",
			"snapshot-as-volume-chain", "tls":
			o[key] = rest.Bit(render.IsOn(value))
		case "max-protected-backups", "saferemove-stepsize", "port":
			if n, err := strconv.Atoi(value); err == nil {
				o[key] = n
			}
		default:
			o[key] = value
		}
	}
	o["storage"], o["type"], o["content"], o["shared"] = si.Storage, si.Type, cmp.Or(si.Content, si.Keys["content"]),
		rest.Bit(si.Shared)
	rest.SetNonEmpty(o, "path", si.Path)
	rest.SetNonEmpty(o, "digest", si.Digest)
	return o
}

// oneStorage finds a storage as this node sees it, or returns missing.
func (h *Storages) oneStorage(ctx context.Context, name string, missing error) (api.StorageInfo, error) {
	list, err := h.storages.ListStorages(ctx)
	if err != nil {
		return api.StorageInfo{}, err
	}
	i := slices.IndexFunc(list, func(si api.StorageInfo) bool { return si.Storage == name })
	if i < 0 {
		return api.StorageInfo{}, missing
	}
	return list[i], nil
}

func (h *Storages) storageGet(ctx context.Context, c *rest.Call) (any, error) {
	si, err := h.oneStorage(ctx, c.Args["storage"], noStorage(c.Args["storage"]))
	if err != nil {
		return nil, err
	}
	return storageSection(si), nil
}

func (h *Storages) storageSet(ctx context.Context, c *rest.Call) (any, error) {
	name := c.Args["storage"]
	change := api.StorageChange{
		Set: map[string]string{}, Delete: pveconf.SplitList(c.Args["delete"]),
		Digest: c.Args["digest"],
	}
	for k, v := range c.Args {
		switch k {
		case "storage", "delete", "digest":
		default:
			change.Set[k] = v
		}
	}
	if err := h.storages.ChangeStorage(ctx, name, change); err != nil {
		return nil, err
	}
	si, err := h.oneStorage(ctx, name, noStorage(name))
	warnIgnored(c, si.Type, si.Keys)
	return rest.Object{"storage": name, "type": si.Type}, err
}

func (h *Storages) storageAdd(ctx context.Context, c *rest.Call) (any, error) {
	name := c.Args["storage"]
	params := map[string]string{}
	for k, v := range c.Args {
		if k != "storage" {
			params[k] = v
		}
	}
	if err := h.storages.AddStorage(ctx, name, params); err != nil {
		return nil, err
	}
	if c.Args["type"] == pveconf.TypeKopia {
		c.Warn("keep the password of storage %s outside this cluster: without it, no backup can be restored", name)
	} else {
		warnIgnored(c, c.Args["type"], params)
	}
	return rest.Object{"storage": name, "type": c.Args["type"]}, nil
}

func (h *Storages) storageRemove(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.storages.RemoveStorage(ctx, c.Args["storage"])
}

// wantsStorage reports whether a node's list includes the storage. As in Proxmox VE, a content filter omits storages
// that are not enabled on the node, and enabled omits disabled ones.
func wantsStorage(c *rest.Call, si api.StorageInfo) bool {
	switch {
	case c.Args.Has("storage") && c.Args["storage"] != si.Storage:
		return false
	case c.Args.Has("content") && !(render.StorageEnabledOn(si, c.Node) && hasContent(si.Content, c.Args["content"])):
		return false
	case c.Args.Has("target") && c.Args["target"] != c.Node && !sharedBetween(si, c.Node, c.Args["target"]):
		return false
	}
	return !c.Args.Bool("enabled") || !render.StorageDisabled(si)
}

func sharedBetween(si api.StorageInfo, node, other string) bool {
	return si.Shared && render.StorageEnabledOn(si, node) && render.StorageEnabledOn(si, other)
}

// storageList returns this node's view of each storage.
func (h *Storages) storageList(ctx context.Context, c *rest.Call) (any, error) {
	list, err := h.storages.ListStorages(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, si := range render.VisibleStorages(c, list) {
		if !wantsStorage(c, si) {
			continue
		}
		o := storageState(si, c.Node)
		o["storage"] = si.Storage
		if si.Total > 0 {
			o["used_fraction"] = float64(si.Used) / float64(si.Total)
		}
		if formats := pveconf.StorageTypeOf(si.Type).Formats; c.Args.Bool("format") && formats != nil &&
			render.StorageEnabledOn(si, c.Node) {
			chosen := max(0, slices.Index(formats, si.Keys["format"]))
			o["formats"] = rest.Object{"supported": formats, "default": formats[chosen]}
		}
		out = append(out, o)
	}
	return out, nil
}

func storageState(si api.StorageInfo, node string) rest.Object {
	return rest.Object{
		"type": si.Type, "content": si.Content, "shared": rest.Bit(si.Shared),
		"enabled": rest.Bit(render.StorageEnabledOn(si, node)),
		"active":  rest.Bit(si.Active), "total": si.Total, "used": si.Used, "avail": si.Available,
	}
}

func (h *Storages) storageStatus(ctx context.Context, c *rest.Call) (any, error) {
	si, err := h.oneStorage(ctx, c.Args["storage"], rest.InvalidParam("storage", "No such storage."))
	if err != nil {
		return nil, err
	}
	return storageState(si, c.Node), nil
}

func hasContent(have, want string) bool {
	for _, w := range strings.Split(want, ",") {
		for _, h := range strings.Split(have, ",") {
			if h == w {
				return true
			}
		}
	}
	return false
}

func (h *Storages) content(ctx context.Context, c *rest.Call) (any, error) {
	name := c.Args["storage"]
	var vols []storage.Volume
	if allowed, _ := h.backups.Allows(name); !allowed || c.Args["content"] != storage.Backup {
		var err error
		if vols, err = h.storages.Content(ctx, name); err != nil {
			return nil, err
		}
	}
	out := []rest.Object{}
	for _, v := range visibleVolumes(c, vols) {
		if c.Args.Has("content") && !hasContent(v.Content, c.Args["content"]) || c.Args.Has("vmid") &&
			v.VMID != c.Args.VMID() {
			continue
		}
		out = append(out, volumeRow(v))
	}
	backups, err := h.backupRows(ctx, c)
	return append(out, backups...), err
}

// volumeRow reports the format of an ISO image as "iso", as Proxmox VE does.
func volumeRow(v storage.Volume) rest.Object {
	o := rest.Object{"volid": v.ID, "format": string(v.Format), "size": v.Size, "used": v.Used, "content": v.Content}
	if v.Content == storage.ISO {
		o["format"] = "iso"
	}
	if v.VMID != 0 {
		o["vmid"] = v.VMID
	}
	if v.Parent != "" {
		o["parent"] = v.Parent
	}
	if v.Changed != 0 {
		o["ctime"] = v.Changed
	}
	return o
}

// allocate returns the volume ID synchronously instead of a task, as Proxmox VE does.
func (h *Storages) allocate(ctx context.Context, c *rest.Call) (any, error) {
	size, err := parseSize(c.Args["size"])
	if err != nil {
		return nil, err
	}
	name := c.Args["storage"]
	v, err := h.storages.AllocateVolume(ctx, name, storage.Allocation{
		VMID: c.Args.VMID(), Name: c.Args["filename"], Format: storage.Format(c.Args["format"]), Size: size,
	})
	if err != nil {
		return nil, err
	}
	return v.ID, nil
}

// volumeID returns the full ID of the volume in the path, which may omit its storage.
func volumeID(c *rest.Call) (string, error) {
	name, volume := c.Args["storage"], c.Args["volume"]
	store, _, full := strings.Cut(volume, ":")
	if !full {
		return name + ":" + volume, nil
	}
	if store != name {
		return "", rest.InvalidParam("volume", "volume '%s' is not on storage '%s'", volume, name)
	}
	return volume, nil
}

func (h *Storages) volume(ctx context.Context, c *rest.Call) (any, error) {
	name := c.Args["storage"]
	id, err := volumeID(c)
	if err != nil {
		return nil, err
	}
	if storage.IsBackup(id) {
		return h.backupAttributes(ctx, c, id)
	}
	all, err := h.storages.Content(ctx, name)
	if err != nil {
		return nil, err
	}
	all = visibleVolumes(c, all)
	i := slices.IndexFunc(all, func(v storage.Volume) bool { return v.ID == id })
	if i < 0 {
		return nil, rest.NotFoundf("volume '%s' does not exist", id)
	}
	path, err := h.storages.VolumePath(ctx, id)
	if err != nil {
		return nil, err
	}
	row := volumeRow(all[i])
	return rest.Object{"path": path, "size": row["size"], "used": row["used"], "format": row["format"]}, nil
}

func (h *Storages) free(ctx context.Context, c *rest.Call) (any, error) {
	volume, err := volumeID(c)
	if err != nil {
		return nil, err
	}
	var upid string
	if storage.IsBackup(volume) {
		upid, err = h.deleteBackup(ctx, c, volume)
	} else {
		upid, err = h.storages.DeleteVolume(ctx, volume)
	}
	if err != nil {
		return nil, err
	}
	return rest.AwaitTask(ctx, h.tasks, c, upid, "delay", "")
}

// MaySetLocation reserves the directories, server, export and mount options of a storage for root. This is stricter
// than Proxmox VE: root opens the images and runs the scripts there on every node, so whoever controls the location
// could become root. So could whoever controls a repository, which may receive backups of the cluster's configuration.
func MaySetLocation(c *rest.Call) error {
	deleted := pveconf.SplitList(c.Args["delete"])
	for _, key := range []string{
		"path", "server", "export", "options", "content-dirs",
		"backend", "endpoint", "tls", "ca-cert", "port", "host-key", "password", "new-password",
	} {
		if c.Args.Has(key) || slices.Contains(deleted, key) {
			return model.Errorf(model.ErrForbidden, "Permission check failed (only root can set '%s' of a storage)",
				key)
		}
	}
	return nil
}

// visibleVolumes omits the disks of guests that the caller may not see, and snippets unless the caller has access to
// all guests.
func visibleVolumes(c *rest.Call, list []storage.Volume) []storage.Volume {
	if c.Caller.Has("/storage/"+c.Args["storage"], "Datastore.Allocate") {
		return slices.Clone(list)
	}
	onAllGuests := c.Caller.On("/vms")
	snippets := onAllGuests["VM.Config.Cloudinit"] || onAllGuests["VM.Audit"]
	return slices.DeleteFunc(slices.Clone(list), func(v storage.Volume) bool {
		return v.Content == storage.Snippets && !snippets ||
			v.VMID != 0 && !c.Caller.Has("/vms/"+v.VMID.String(), "VM.Audit")
	})
}

// parseSize reads the size of a volume: KiB, or with the suffix M or G.
func parseSize(s string) (int64, error) {
	m := regexp.MustCompile(`^([0-9]{1,12})([MG]?)$`).FindStringSubmatch(s)
	if m == nil {
		return 0, rest.InvalidParam("size", "value does not match the regex pattern")
	}
	n, err := strconv.ParseInt(m[1], 10, 64)
	if err != nil {
		return 0, rest.InvalidParam("size", "value does not match the regex pattern")
	}
	shift := map[string]uint{"": 10, "M": 20, "G": 30}[m[2]]
	if n > math.MaxInt64>>shift {
		return 0, rest.InvalidParam("size", "'%s' is too large", s)
	}
	return n << shift, nil
}
