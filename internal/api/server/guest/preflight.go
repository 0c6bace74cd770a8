package guest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// Preflight serves the preconditions of a migration.
type Preflight struct {
	checks     api.MigrationChecks
	checkOwner rest.OwnerCheck
}

// NewPreflight returns a handler that uses the given dependencies.
func NewPreflight(checks api.MigrationChecks, checkOwner rest.OwnerCheck) *Preflight {
	return &Preflight{checks: checks, checkOwner: checkOwner}
}

// Routes returns the routes that h serves. Proxmox VE has no targetstorage parameter here.
func (h *Preflight) Routes() []rest.Route {
	return []rest.Route{
		rest.OnNode("GET /nodes/{node}/qemu/{vmid}/migrate", h.preconditions,
			rest.Text("target"), rest.Text("targetstorage")),
		rest.OnNode("GET /nodes/{node}/lxc/{vmid}/migrate", h.preconditions,
			rest.Text("target"), rest.Text("target-storage")),
		rest.OnNode("GET /nodes/{node}/capabilities/qemu/migration", migrationCapabilities),
	}
}

// migrationCapabilities reports no D-Bus VM state: Proxmox VE uses it to migrate connection tracking entries, which
// Sauh's firewall does not need.
func migrationCapabilities(context.Context, *rest.Call) (any, error) {
	return rest.Object{"has-dbus-vmstate": 0}, nil
}

func (h *Preflight) preconditions(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	if c.Args["target"] == c.Node {
		return nil, rest.InvalidParam("target", "target is local node.")
	}
	storage, err := targetStorage(c)
	if err != nil {
		return nil, err
	}
	if err := MayMigrate(c); err != nil {
		return nil, err
	}
	check, err := h.checks.CheckMigration(ctx, id, c.Args["target"], storage)
	if err != nil {
		return nil, err
	}
	o := preconditionsObject(check)
	if c.Kind == model.CT { // fewer fields, and other spellings
		ct := rest.Object{
			"running": o["running"], "allowed-nodes": o["allowed_nodes"], "not-allowed-nodes": o["not_allowed_nodes"],
			"check": check,
		}
		if len(check.Dependents) > 0 {
			ct["dependent-ha-resources"] = check.Dependents
		}
		return ct, nil
	}
	return o, nil
}

// preconditionsObject is the response of Proxmox VE, with the complete result in the additional field "check".
func preconditionsObject(check api.MigrationCheck) rest.Object {
	allowed, refused := []string{}, rest.Object{}
	for _, t := range check.Targets {
		if t.Eligible {
			allowed = append(allowed, t.Node)
			continue
		}
		why := rest.Object{}
		if len(t.UnavailableStorages) > 0 {
			why["unavailable_storages"] = t.UnavailableStorages
		}
		if len(t.Blocking) > 0 {
			why["blocking-ha-resources"] = t.Blocking
		}
		refused[t.Node] = why
	}
	disks := []rest.Object{}
	for _, d := range check.LocalDisks {
		disks = append(disks, rest.Object{
			"volid": d.Volume, "drivename": d.Key, "size": d.Size,
			"cdrom": rest.Bit(d.CDROM), "is_unused": rest.Bit(d.Unused),
		})
	}
	out := rest.Object{
		"running": rest.Bit(check.Running), "allowed_nodes": allowed, "not_allowed_nodes": refused,
		"local_disks": disks, "local_resources": append([]string{}, check.LocalResources...),
		"mapped-resources": []string{}, "mapped-resource-info": rest.Object{}, "has-dbus-vmstate": 0,
		"check": check,
	}
	if len(check.Dependents) > 0 {
		out["dependent-ha-resources"] = check.Dependents
	}
	return out
}
