package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// editTimeout bounds a forwarded edit, which may copy an image or wait for a running guest to release devices.
const editTimeout = time.Hour

// Config serves guest configurations and their pending changes.
type Config struct {
	snapshots  api.GuestSnapshots
	guests     api.Guests
	edits      api.GuestEdits
	tasks      api.Tasks
	checkOwner rest.OwnerCheck
}

// NewConfig returns a handler that uses the given dependencies.
func NewConfig(
	snapshots api.GuestSnapshots,
	guests api.Guests,
	edits api.GuestEdits,
	tasks api.Tasks,
	checkOwner rest.OwnerCheck,
) *Config {
	return &Config{snapshots: snapshots, guests: guests, edits: edits, tasks: tasks, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *Config) Routes() []rest.Route {
	edit := []rest.Param{
		rest.Text("delete"), rest.Text("revert"), rest.Flag("force"), rest.Flag("skiplock"),
		rest.Text("digest"),
	}
	return append(rest.ForBothKinds(
		rest.OnNode("GET /nodes/{node}/qemu/{vmid}/config", h.guestConfig, rest.Flag("current"), rest.Text("snapshot")),
		rest.OnNode("GET /nodes/{node}/qemu/{vmid}/pending", h.guestPending),
		rest.WithTimeout(editTimeout, rest.WithGuestKeys(rest.OnNode("PUT /nodes/{node}/qemu/{vmid}/config",
			h.guestEdit, edit...))),
	),
		rest.Handle("GET /sauh/guests/{vmid}/config", h.guestStored),
		rest.WithGuestKeys(rest.OnNode("POST /nodes/{node}/qemu/{vmid}/config", h.guestBeginEdit,
			append(edit, rest.Integer("background_delay", 1, 30))...)),
		rest.WithTimeout(editTimeout, rest.OnNode("PUT /nodes/{node}/qemu/{vmid}/unlink", h.guestUnlink,
			rest.Required(rest.Text("idlist")), rest.Flag("force"))),
	)
}

// guestConfig returns the configuration with the pending changes applied or, with current, without them.
func (h *Config) guestConfig(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	if snap := c.Args["snapshot"]; snap != "" {
		return snapshotConfigObject(ctx, h.snapshots, c, snap)
	}
	return h.storedConfig(ctx, id, c.Args.Bool("current"))
}

// guestStored returns any guest's configuration from this node's cache of the cluster's etcd, even while the guest's
// node is offline.
func (h *Config) guestStored(ctx context.Context, c *rest.Call) (any, error) {
	return h.storedConfig(ctx, c.Args.VMID(), false)
}

// storedConfig encodes numbers and booleans as JSON numbers, and everything else as strings.
func (h *Config) storedConfig(ctx context.Context, id model.VMID, current bool) (any, error) {
	cfg, err := h.guests.Config(ctx, id)
	if err != nil {
		return nil, err
	}
	out := rest.Object{"digest": cfg.Digest}
	for k, v := range cfg.Values {
		out[k] = typedValue(cfg.Kind, k, v)
	}
	setRaw(out, cfg.Raw)
	for _, r := range cfg.Rows {
		switch {
		case current || !r.IsPending():
		case r.Delete:
			delete(out, r.Key)
		default:
			out[r.Key] = typedValue(cfg.Kind, r.Key, r.Pending)
		}
	}
	if out["template"] == int64(0) {
		delete(out, "template") // clients treat any value as true
	}
	return out, nil
}

// setRaw adds a container's lxc.* lines as pairs of key and value.
func setRaw(o rest.Object, raw []pveconf.Prop) {
	var pairs [][2]string
	for _, p := range raw {
		pairs = append(pairs, [2]string{p.Key, p.Value})
	}
	if pairs != nil {
		o["lxc"] = pairs
	}
}

func typedValue(kind model.GuestKind, key, value string) any {
	if key == "cipassword" {
		return cloudinit.Hidden
	}
	// Proxmox VE returns a container's cpulimit as a string, and Telmate's client panics on a number.
	if !pveconf.KeysOf(kind).Numeric(key) || kind == model.CT && key == "cpulimit" {
		return value
	}
	if n, err := strconv.ParseInt(value, 10, 64); err == nil {
		return n
	}
	if n, err := strconv.ParseFloat(value, 64); err == nil && !math.IsNaN(n) && !math.IsInf(n, 0) {
		return n
	}
	return value
}

// guestPending lists each key with its current and its pending value.
func (h *Config) guestPending(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	cfg, err := h.guests.Config(ctx, id)
	if err != nil {
		return nil, err
	}
	rows := slices.SortedFunc(slices.Values(cfg.Rows), func(a, b pending.Row) int {
		return strings.Compare(a.Key, b.Key)
	})
	out := []rest.Object{{"key": "digest", "value": cfg.Digest}}
	for _, r := range rows {
		o := rest.Object{"key": r.Key}
		if r.Value != "" {
			o["value"] = typedValue(cfg.Kind, r.Key, r.Value)
		}
		if r.Pending != "" {
			o["pending"] = typedValue(cfg.Kind, r.Key, r.Pending)
		}
		if r.Delete {
			o["delete"] = 1
		}
		if r.Force {
			o["delete"] = 2
		}
		if r.Why != "" { // a Sauh extension
			o["why"] = r.Why
		}
		out = append(out, o)
	}
	return out, nil
}

func (h *Config) guestEdit(ctx context.Context, c *rest.Call) (any, error) {
	id, e, err := h.readEdit(ctx, c)
	if err != nil {
		return nil, err
	}
	return nil, editError(h.edits.EditGuest(ctx, id, e))
}

func (h *Config) guestBeginEdit(ctx context.Context, c *rest.Call) (any, error) {
	id, e, err := h.readEdit(ctx, c)
	if err != nil {
		return nil, err
	}
	upid, err := h.edits.BeginEdit(ctx, id, e)
	if err != nil {
		return nil, editError(err)
	}
	return rest.AwaitTask(ctx, h.tasks, c, upid, "background_delay", fmt.Sprintf("failed to update VM %d: ", id))
}

// guestUnlink detaches disks. Their volumes become unused[n], and are deleted with force or if they already were
// unused.
func (h *Config) guestUnlink(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	keys, err := keyList(c, "idlist", nil)
	if err != nil {
		return nil, err
	}
	return nil, editError(h.edits.EditGuest(ctx, id,
		api.GuestEdit{Delete: keys, Force: c.Args.Bool("force")}))
}

func (h *Config) readEdit(ctx context.Context, c *rest.Call) (model.VMID, api.GuestEdit, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return id, api.GuestEdit{}, err
	}
	e := api.GuestEdit{
		Set: settingsOf(c), Force: c.Args.Bool("force"),
		Digest: c.Args["digest"], SkipLock: c.Args.Bool("skiplock"),
	}
	err = cmp.Or(h.mayReplace(ctx, c, e.Set), mayAttach(ctx, h.guests, c, e.Set), h.mayChangeSnippets(ctx, c))
	if err != nil {
		return id, e, err
	}
	if e.Delete, err = keyList(c, "delete", e.Set); err != nil {
		return id, e, err
	}
	if e.Revert, err = keyList(c, "revert", e.Set); err != nil {
		return id, e, err
	}
	for _, k := range e.Revert {
		if slices.Contains(e.Delete, k) {
			return id, e, rest.InvalidParam("revert", "you can't use '-delete %s' and '-revert %s' at the same time",
				k, k)
		}
	}
	if c.Args.Has("force") && !c.Args.Has("delete") {
		return id, e, rest.InvalidParam("delete", "missing property - 'force' requires this property")
	}
	if len(e.Set) == 0 && len(e.Delete) == 0 && len(e.Revert) == 0 {
		return id, e, rest.Errorf(http.StatusInternalServerError, "no options specified")
	}
	if c.Kind == model.CT {
		cfg, err := h.guests.Config(ctx, id)
		if err != nil {
			return id, e, err
		}
		if err := mayEditContainer(c, cfg, e); err != nil {
			return id, e, err
		}
	} else {
		warnOfNoEffect(c, e.Set)
	}
	h.warnOfUnmetDependencies(ctx, c, id, e)
	return id, e, nil
}

// warnOfUnmetDependencies names the settings of an edit that will have no effect because of the guest's other settings.
func (h *Config) warnOfUnmetDependencies(ctx context.Context, c *rest.Call, id model.VMID, e api.GuestEdit) {
	all := e.Set["ostype"] == "unmanaged" // it also disables settings that the edit does not name
	if !all && !slices.ContainsFunc(slices.Collect(maps.Keys(e.Set)), pveconf.DependsOnOthers) {
		return
	}
	old, err := h.guests.Config(ctx, id)
	if err != nil {
		return // the edit itself reports the error
	}
	conf := pveconf.NewGuest(c.Kind)
	for key, value := range old.Values {
		if !slices.Contains(e.Delete, key) {
			_ = conf.Set(key, value)
		}
	}
	for key, value := range e.Set {
		value = strings.Replace(value, ":cloudinit", ":vm-"+id.String()+"-cloudinit", 1) // the volume that it will get
		// The edit reports an invalid value.
		_ = conf.Set(key, pveconf.KeysOf(c.Kind).Normalize(key, value))
	}
	for _, unmet := range pveconf.Unmet(conf) {
		if key, _, _ := strings.Cut(unmet.What, ":"); all || e.Set[key] != "" {
			c.Warn("%s", unmet.Warning())
		}
	}
}

// warnOfNoEffect names the settings of an edit that Sauh stores but does not implement.
func warnOfNoEffect(c *rest.Call, set map[string]string) {
	var conf pveconf.Guest
	for key, value := range set {
		_ = conf.Set(key, pveconf.Normalize(key, value)) // the edit reports an invalid value
	}
	for _, what := range pveconf.Unsupported(&conf) {
		c.Warn("%s", pveconf.NoEffectNote(what))
	}
}

// keyList reads a list of keys.
func keyList(c *rest.Call, param string, set map[string]string) ([]string, error) {
	keys := pveconf.SplitList(c.Args[param])
	for _, k := range keys {
		if !pveconf.KeysOf(c.Kind).Settable(k) {
			return nil, rest.InvalidParam(param, "unknown setting '%s'", k)
		}
		if _, both := set[k]; both {
			return nil, rest.InvalidParam(param, "you can't use '%s' and -%s %s at the same time", k, param, k)
		}
	}
	sort.Strings(keys)
	return keys, nil
}

// editError replaces a conflict with the message that clients match for a concurrent modification.
func editError(err error) error {
	if !errors.Is(err, model.ErrConflict) {
		return err
	}
	e := rest.Errorf(http.StatusInternalServerError,
		"detected modified configuration - file changed by other user? Try again.")
	e.Kind = api.KindOf(model.ErrConflict)
	return e
}
