package api

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

func (s *server) storageRoutes() []route {
	content := func(method string) string { return method + " /nodes/{node}/storage/{storage}/content" }
	changeable := []param{
		text("content"), text("nodes"), flag("disable"), oneOf("late-writes", "yes", "no"), flag("shared"), text("is_mountpoint"), text("server"), text("options"), ours(oneOf("client", "kernel", "qemu")),
		text("pool"), text("blocksize"), flag("sparse"), flag("saferemove"), text("namespace"), text("monhost"), text("username"),
		ours(oneOf("prune-backups", keepAll)),
	}
	fixed := []param{
		required(text("storage")), required(oneOf("type", "dir", "nfs", "zfspool", "lvm", "lvmthin", "rbd")), text("path"), text("export"), text("vgname"), text("thinpool"),
	}
	return []route{
		here("GET /storage", s.storageConfig, text("type")),
		here("POST /storage", s.storageAdd, slices.Concat(fixed, changeable)...),
		here("GET /storage/{storage}", s.storageGet),
		here("PUT /storage/{storage}", s.storageSet, append([]param{text("delete"), text("digest")}, changeable...)...),
		here("DELETE /storage/{storage}", s.storageRemove),
		onNode("GET /nodes/{node}/storage", s.storageList, text("storage"), text("content"), flag("enabled"), flag("format")),
		onNode("GET /nodes/{node}/storage/{storage}/status", s.storageStatus),
		onNode("GET /sauh/nodes/{node}/storage", func(ctx context.Context, _ *call) (any, error) {
			return orEmpty(s.b.Storages.ListStorages(ctx))
		}),
		onNode(content("GET"), s.content, text("content"), vmidParam()),
		onNode(content("GET")+"/{volume...}", s.volume),
		onNode(content("POST"), s.allocate, ours(text("filename")), required(text("size")), required(vmidParam()), oneOf("format", "raw", "qcow2")),
		onNode(content("DELETE")+"/{volume...}", s.free, integer("delay", 1, 30)),
	}
}

// keepAll is what is true of the backups here: there are none, and none goes. Some clients always say so.
const keepAll = "keep-all=1"

func noStorage(name string) error { return notFoundf("storage '%s' does not exist", name) }

func (s *server) storageConfig(ctx context.Context, c *call) (any, error) {
	list, err := s.b.Storages.ListStorages(ctx)
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, si := range seenStorages(c, list) {
		if c.args.has("type") && c.args["type"] != si.Type {
			continue
		}
		out = append(out, storageSection(si))
	}
	return out, nil
}

// storageSection is a storage as storage.cfg has it, with what it does not say and every client asks for.
func storageSection(si StorageInfo) obj {
	o := obj{}
	for key, value := range si.Keys {
		switch key {
		case "disable", "saferemove", "sparse":
			o[key] = b01(isOn(value))
		default:
			o[key] = value
		}
	}
	o["storage"], o["type"], o["content"], o["shared"] = si.Storage, si.Type, si.Content, b01(si.Shared)
	put(o, "path", si.Path)
	put(o, "digest", si.Digest)
	return o
}

// oneStorage finds a storage as this node sees it, or returns missing.
func (s *server) oneStorage(ctx context.Context, name string, missing error) (StorageInfo, error) {
	list, err := s.b.Storages.ListStorages(ctx)
	if err != nil {
		return StorageInfo{}, err
	}
	i := slices.IndexFunc(list, func(si StorageInfo) bool { return si.Storage == name })
	if i < 0 {
		return StorageInfo{}, missing
	}
	return list[i], nil
}

func (s *server) storageGet(ctx context.Context, c *call) (any, error) {
	si, err := s.oneStorage(ctx, c.args["storage"], noStorage(c.args["storage"]))
	if err != nil {
		return nil, err
	}
	return storageSection(si), nil
}

func (s *server) storageSet(ctx context.Context, c *call) (any, error) {
	name := c.args["storage"]
	change := StorageChange{Set: map[string]string{}, Delete: pveconf.SplitList(c.args["delete"]), Digest: c.args["digest"]}
	for k, v := range c.args {
		switch k {
		case "storage", "delete", "digest", "prune-backups":
		default:
			change.Set[k] = v
		}
	}
	if err := s.b.Storages.ChangeStorage(ctx, name, change); err != nil {
		return nil, err
	}
	si, err := s.oneStorage(ctx, name, noStorage(name))
	return obj{"storage": name, "type": si.Type}, err
}

func (s *server) storageAdd(ctx context.Context, c *call) (any, error) {
	name := c.args["storage"]
	params := map[string]string{}
	for k, v := range c.args {
		if k != "storage" && k != "prune-backups" {
			params[k] = v
		}
	}
	if err := s.b.Storages.AddStorage(ctx, name, params); err != nil {
		return nil, err
	}
	return obj{"storage": name, "type": c.args["type"]}, nil
}

func (s *server) storageRemove(ctx context.Context, c *call) (any, error) {
	return nil, s.b.Storages.RemoveStorage(ctx, c.args["storage"])
}

// isOn reads a flag of storage.cfg, where Proxmox VE writes the key alone.
func isOn(value string) bool {
	return !slices.Contains([]string{"0", "no", "off", "false"}, strings.ToLower(value))
}

func (si StorageInfo) disabled() bool {
	value, there := si.Keys["disable"]
	return there && isOn(value)
}

// isFor says whether node is meant to use the storage, whether it can or not.
func (si StorageInfo) isFor(node string) bool {
	nodes := pveconf.SplitList(si.Keys["nodes"])
	return !si.disabled() && (len(nodes) == 0 || slices.Contains(nodes, node))
}

// wantsStorage says whether a node's list is to have the storage. As in Proxmox VE, one that is not for the node is left out when a content is asked for, and with enabled those that no
// node uses.
func wantsStorage(c *call, si StorageInfo) bool {
	switch {
	case c.args.has("storage") && c.args["storage"] != si.Storage:
		return false
	case c.args.has("content") && !(si.isFor(c.node) && hasContent(si.Content, c.args["content"])):
		return false
	}
	return !c.args.bool("enabled") || !si.disabled()
}

// storageList shows what this node sees of each storage.
func (s *server) storageList(ctx context.Context, c *call) (any, error) {
	list, err := s.b.Storages.ListStorages(ctx)
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, si := range seenStorages(c, list) {
		if !wantsStorage(c, si) {
			continue
		}
		o := storageState(si, c.node)
		o["storage"] = si.Storage
		if si.Total > 0 {
			o["used_fraction"] = float64(si.Used) / float64(si.Total)
		}
		if formats := diskFormats(si.Type); c.args.bool("format") && formats != nil && si.isFor(c.node) {
			o["formats"] = obj{"supported": formats, "default": formats[0]}
		}
		out = append(out, o)
	}
	return out, nil
}

// diskFormats are those that new disks on a storage of the type can have, the one that they have by themselves first; nil for a type that Sauh does not use.
func diskFormats(kind string) []storage.Format {
	switch kind {
	case "dir", "nfs":
		return []storage.Format{storage.Raw, storage.QCOW2}
	case "zfspool", "lvm", "lvmthin", "rbd":
		return []storage.Format{storage.Raw}
	}
	return nil
}

func storageState(si StorageInfo, node string) obj {
	return obj{
		"type": si.Type, "content": si.Content, "shared": b01(si.Shared), "enabled": b01(si.isFor(node)),
		"active": b01(si.Active), "total": si.Total, "used": si.Used, "avail": si.Available,
	}
}

func (s *server) storageStatus(ctx context.Context, c *call) (any, error) {
	si, err := s.oneStorage(ctx, c.args["storage"], invalidParam("storage", "No such storage."))
	if err != nil {
		return nil, err
	}
	return storageState(si, c.node), nil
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

func (s *server) content(ctx context.Context, c *call) (any, error) {
	name := c.args["storage"]
	vols, err := s.b.Storages.Content(ctx, name)
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, v := range seenVolumes(c, vols) {
		if c.args.has("content") && !hasContent(v.Content, c.args["content"]) || c.args.has("vmid") && v.VMID != c.args.vmid() {
			continue
		}
		out = append(out, volumeRow(v))
	}
	return out, nil
}

// volumeRow calls the format of a CD's image what Proxmox VE calls it.
func volumeRow(v storage.Volume) obj {
	o := obj{"volid": v.ID, "format": string(v.Format), "size": v.Size, "used": v.Used, "content": v.Content}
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

// allocate answers with the volume's id at once, not with a task: so does Proxmox VE.
func (s *server) allocate(ctx context.Context, c *call) (any, error) {
	size, err := parseSize(c.args["size"])
	if err != nil {
		return nil, err
	}
	name := c.args["storage"]
	v, err := s.b.Storages.AllocateVolume(ctx, name, storage.Allocation{
		VMID: c.args.vmid(), Name: c.args["filename"], Format: storage.Format(c.args["format"]), Size: size,
	})
	if err != nil {
		return nil, err
	}
	return v.ID, nil
}

// volumeID is the volume in the path, which may be written with its storage or without.
func volumeID(c *call) (string, error) {
	name, volume := c.args["storage"], c.args["volume"]
	store, _, full := strings.Cut(volume, ":")
	if !full {
		return name + ":" + volume, nil
	}
	if store != name {
		return "", invalidParam("volume", "volume '%s' is not on storage '%s'", volume, name)
	}
	return volume, nil
}

func (s *server) volume(ctx context.Context, c *call) (any, error) {
	name := c.args["storage"]
	id, err := volumeID(c)
	if err != nil {
		return nil, err
	}
	all, err := s.b.Storages.Content(ctx, name)
	if err != nil {
		return nil, err
	}
	all = seenVolumes(c, all)
	i := slices.IndexFunc(all, func(v storage.Volume) bool { return v.ID == id })
	if i < 0 {
		return nil, notFoundf("volume '%s' does not exist", id)
	}
	path, err := s.b.Storages.VolumePath(ctx, id)
	if err != nil {
		return nil, err
	}
	row := volumeRow(all[i])
	return obj{"path": path, "size": row["size"], "used": row["used"], "format": row["format"]}, nil
}

func (s *server) free(ctx context.Context, c *call) (any, error) {
	volume, err := volumeID(c)
	if err != nil {
		return nil, err
	}
	upid, err := s.b.Storages.DeleteVolume(ctx, volume)
	if err != nil {
		return nil, err
	}
	return s.unlessDone(ctx, c, upid, "delay", "")
}
