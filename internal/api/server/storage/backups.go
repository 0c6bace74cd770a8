package storage

import (
	"cmp"
	"context"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/storage"
)

const (
	// backupsTimeout ends the wait for a listing before a forwarding node gives up. The listing continues for a retry.
	backupsTimeout = 25 * time.Second
	// mixedTimeout is how long backups may delay a listing of other content.
	mixedTimeout = 5 * time.Second
	// maxNotes is the longest text of a backup's notes, as for the description of a guest.
	maxNotes = 8 << 10
)

func (h *Storages) backupRoutes() []rest.Route {
	const at = " /nodes/{node}/storage/{storage}/"
	prune := []rest.Param{
		rest.Text("prune-backups"), rest.NoSchema(rest.OneOf("type", "qemu", "lxc", "config")), rest.VMID(),
	}
	return []rest.Route{
		rest.OnNode("PUT"+at+"content/{volume...}", h.annotate, rest.MaxText("notes", maxNotes),
			rest.Flag("protected")),
		rest.OnNode("GET"+at+"prunebackups", h.planPrune, prune...),
		rest.OnNode("DELETE"+at+"prunebackups", h.prune, prune...),
	}
}

// backupRows lists the backups that a content request asks for and the user may see. Unless the request is only about
// backups, a failure is a warning.
func (h *Storages) backupRows(ctx context.Context, c *rest.Call) ([]rest.Object, error) {
	name, content := c.Args["storage"], cmp.Or(c.Args["content"], storage.Backup)
	allowed, only := h.backups.Allows(name)
	if !allowed || !hasContent(storage.Backup, content) {
		return nil, nil
	}
	timeout := mixedTimeout
	if only = only || c.Args["content"] == storage.Backup; only {
		timeout = backupsTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	all, err := h.backups.List(ctx, name)
	if err != nil && !only {
		c.Warn("backups are not listed: %v", err)
		return nil, nil
	}
	var rows []rest.Object
	for _, b := range all {
		if (!c.Args.Has("vmid") || b.VMID == c.Args.VMID()) && api.MayUseBackup(c.Caller, name, b) == nil {
			rows = append(rows, backupRow(name, b))
		}
	}
	return rows, err
}

func backupRow(name string, b backup.Info) rest.Object {
	o := rest.Object{
		"volid": name + ":" + b.Name, "content": storage.Backup, "format": b.Format, "subtype": string(b.Type),
		"size": b.Size,
	}
	if b.VMID != 0 {
		o["vmid"] = b.VMID
	}
	if !b.Time.IsZero() {
		o["ctime"] = b.Time.Unix()
	}
	if b.Relation == backup.Former {
		o["former"] = 1
	}
	if b.Relation == backup.Unassigned {
		o["unassigned"] = 1
	}
	if b.Protected {
		o["protected"] = 1
	}
	if strings.HasPrefix(b.Format, "kopia-") {
		o["encrypted"] = "1" // Proxmox VE has a key's fingerprint here, or this
	}
	if b.Verification != nil {
		o["verification"] = b.Verification
	}
	rest.SetNonEmpty(o, "notes", b.Notes)
	return o
}

// permittedBackup returns a backup that the user may use.
func (h *Storages) permittedBackup(ctx context.Context, c *rest.Call, volid string) (backup.Info, error) {
	ctx, cancel := context.WithTimeout(ctx, backupsTimeout)
	defer cancel()
	b, err := h.backups.Find(ctx, volid)
	if err != nil {
		return b, err
	}
	return b, api.MayUseBackup(c.Caller, c.Args["storage"], b)
}

func (h *Storages) backupAttributes(ctx context.Context, c *rest.Call, volid string) (any, error) {
	b, err := h.permittedBackup(ctx, c, volid)
	if err != nil {
		return nil, err
	}
	path, err := h.backups.Path(ctx, volid)
	o := rest.Object{
		"path": path, "size": b.Size, "used": b.Size, "format": b.Format, "protected": rest.Bit(b.Protected),
	}
	rest.SetNonEmpty(o, "notes", b.Notes)
	return o, err
}

func (h *Storages) annotate(ctx context.Context, c *rest.Call) (any, error) {
	volid, err := volumeID(c)
	if err != nil {
		return nil, err
	}
	if !storage.IsBackup(volid) {
		return nil, rest.InvalidParam("volume", "only backups have the attributes notes and protected")
	}
	if _, err := h.permittedBackup(ctx, c, volid); err != nil {
		return nil, err
	}
	var a backup.Annotation
	if c.Args.Has("notes") {
		a.Notes = new(c.Args["notes"])
	}
	if c.Args.Has("protected") {
		a.Protected = new(c.Args.Bool("protected"))
	}
	if a == (backup.Annotation{}) {
		return nil, nil
	}
	return nil, h.backups.Annotate(ctx, volid, a)
}

func (h *Storages) deleteBackup(ctx context.Context, c *rest.Call, volid string) (string, error) {
	if _, err := h.permittedBackup(ctx, c, volid); err != nil {
		return "", err
	}
	return h.backups.StartDelete(ctx, volid)
}

func pruneRequest(c *rest.Call) (api.PruneRequest, error) {
	r := api.PruneRequest{
		Storage: c.Args["storage"], Retention: c.Args["prune-backups"], Type: backup.Type(c.Args["type"]),
	}
	if c.Args.Has("vmid") {
		r.VMID = c.Args.VMID()
	}
	r.Permitted = func(b backup.Info) bool { return api.MayUseBackup(c.Caller, c.Args["storage"], b) == nil }
	err := api.MayUseBackup(c.Caller, r.Storage, backup.Info{Type: backup.Cluster})
	if r.WithCluster = err == nil; r.Type != backup.Cluster {
		err = nil
	}
	return r, err
}

func (h *Storages) planPrune(ctx context.Context, c *rest.Call) (any, error) {
	r, err := pruneRequest(c)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, backupsTimeout)
	defer cancel()
	marked, err := h.backups.PlanPrune(ctx, r)
	rows := []rest.Object{}
	for _, b := range marked {
		o := rest.Object{"volid": r.Storage + ":" + b.Name, "type": string(b.Type), "mark": string(b.Mark), "ctime": 0}
		if !b.Time.IsZero() {
			o["ctime"] = b.Time.Unix()
		}
		if b.VMID != 0 {
			o["vmid"] = b.VMID
		}
		rows = append(rows, o)
	}
	return rows, err
}

func (h *Storages) prune(ctx context.Context, c *rest.Call) (any, error) {
	r, err := pruneRequest(c)
	if err != nil {
		return nil, err
	}
	if err := api.MayUseBackup(c.Caller, r.Storage, backup.Info{VMID: r.VMID, Relation: backup.Present}); err != nil {
		return nil, err
	}
	return h.backups.StartPrune(ctx, r)
}

// MayUseVolume requires a privilege on the storage for a volume that is not a backup. For a backup, it requires the
// privilege to allocate, and the handler checks the guest.
func MayUseVolume(privilege string) func(*rest.Call) error {
	return func(c *rest.Call) error {
		path := "/storage/" + c.Args["storage"]
		switch volid, _ := volumeID(c); {
		case !storage.IsBackup(volid):
			return c.Caller.Need(path, privilege)
		case c.Caller.Has(path, "Datastore.Allocate"):
			return nil
		}
		return c.Caller.Need(path, "Datastore.AllocateSpace")
	}
}

// repositoryParams are the options that only a kopia storage has, apart from those that cannot be changed.
func repositoryParams() []rest.Param {
	return []rest.Param{
		rest.Text("endpoint"), rest.Text("region"), rest.Text("access-key"), rest.Flag("tls"),
		rest.Secret(rest.Text("ca-cert")),
		rest.Integer("port", 1, 65535), rest.Secret(rest.Text("host-key")),
		rest.Secret(rest.Text("password")), rest.Secret(rest.Text("secret-key")), rest.Secret(rest.Text("ssh-key")),
		rest.Secret(rest.Text("ssh-password")),
	}
}
