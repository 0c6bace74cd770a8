package launch

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	cttemplate "sauh.dev/sauh/internal/ct/template"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

const (
	// basePrefix, followed by a hash of the image, the storage and the size, is the store key of a baseRecord.
	basePrefix = "launch/base/"
	// Templates get IDs far above those that users choose.
	firstTemplateID, templateIDs = 900_000_000, 90_000_000
)

// baseRecord names the template that was created from an image. A launch, the task that creates and starts a guest from
// an image, trusts only this record: anyone who may create guests could create a template with any ID and name.
type baseRecord struct {
	VMID model.VMID `json:"vmid,omitempty"`
	// Created is the store revision that created the key of the template's guest ID. It distinguishes the template from
	// a later guest with the same ID.
	Created int64  `json:"created,omitempty"`
	Volume  string `json:"volume,omitempty"`
	// Claim and Until are set instead while a launch prepares the template. Claim is that launch's random token, and
	// Until is when the claim expires, in Unix seconds.
	Claim string `json:"claim,omitempty"`
	Until int64  `json:"until,omitempty"`
}

// base is the template that a guest is cloned from. A new one stays unknown to other launches until its first guest
// exists, so that a launch that fails can remove it.
type base struct {
	// template is nil for a full copy.
	template *pveconf.Guest
	// Exactly one of these must be called: publish if the guest was created, and abandon otherwise.
	publish, abandon func(context.Context) error
}

func existingBase(template *pveconf.Guest) base {
	nothing := func(context.Context) error { return nil }
	return base{template, nothing, nothing}
}

// findBase returns the image's template on the guest's storage, which it creates if there is none.
func (j *job) findBase(ctx context.Context) (base, error) {
	key := j.baseKey(ctx)
	for announced := false; key != ""; wait.Sleep(ctx, claimPoll) {
		kv, err := state.Read(ctx, j.Store, key)
		if err != nil || ctx.Err() != nil {
			return base{}, cmp.Or(ctx.Err(), state.WriteError("look up the image's template", err))
		}
		var r baseRecord
		_ = json.Unmarshal(kv.Value, &r) // a missing or unreadable record is replaced
		if template, err := j.templateOf(ctx, r); template != nil || err != nil {
			return existingBase(template), err
		}
		if time.Now().Unix() < r.Until {
			if !announced {
				j.step("waiting for another launch to prepare the image")
			}
			announced = true
			continue
		}
		if j.isOCI(ctx) { // checked this late so that a launch that finds a template does not read the image
			break
		}
		endClaim, err := j.claim(ctx, kv)
		if err == nil {
			return j.createBase(ctx, key, endClaim)
		} else if !errors.Is(err, store.ErrConflict) {
			return base{}, state.WriteError("prepare the image's template", err)
		}
	}
	return existingBase(nil), nil
}

// isOCI reports whether the image is an OCI image. Those also set options of their container, which a clone would not
// get.
func (j *job) isOCI(ctx context.Context) bool {
	if j.kind != model.CT {
		return false
	}
	path, err := j.Storages.VolumePath(ctx, j.Volume) // an error is reported when the guest is created
	return err == nil && cttemplate.IsOCI(ctx, path)
}

// baseGiB returns the disk size of a container's template, or 0 if none fits. There are only three sizes, because
// templates count against no quota.
func (j *job) baseGiB() int64 {
	for _, gib := range []int64{4, 2, 1} {
		if j.kind == model.CT && gib*units.GiB <= j.DiskBytes {
			return gib
		}
	}
	return 0
}

// baseKey returns the store key of the image's baseRecord, or "" for a guest that gets a full copy.
func (j *job) baseKey(ctx context.Context) string {
	if j.Full || !j.Provisioner.Creator.CanLink(ctx, j.Storage, j.kind) {
		return ""
	}
	if j.kind == model.CT {
		for key := range j.Guest.Params { // these options affect how the image is unpacked
			if key != "rootfs" && pveconf.IsMountKey(key) || key == "ostype" {
				return ""
			}
		}
		if j.baseGiB() == 0 {
			return ""
		}
	}
	// the name of a catalog image includes its checksum, but any other file can be replaced under the same name
	version := ""
	if j.Image.Name == "" {
		name, _ := state.VolumeStorage(j.Volume)
		all, _ := j.Storages.Content(ctx, name) // after an error, the guest gets a full copy, which reports it
		i := slices.IndexFunc(all, func(v storage.Volume) bool { return v.ID == j.Volume })
		if i < 0 {
			return ""
		}
		if version = fmt.Sprint(all[i].Size, all[i].Changed); !j.Storages.Shared(name) {
			version += " " + j.Node
		}
	}
	if !j.Storages.Shared(j.Storage) { // each node needs its own template
		version += " on " + j.Node
	}
	sum := sha256.Sum256(fmt.Appendln(nil, j.Volume, version, j.Storage, j.baseGiB()))
	return fmt.Sprintf("%s%x", basePrefix, sum[:16])
}

// templateOf returns the template that a record names, or nil if it is gone or has been changed. Its node need not be
// online.
func (j *job) templateOf(ctx context.Context, r baseRecord) (template *pveconf.Guest, err error) {
	if r.VMID == 0 {
		return template, nil
	}
	kv, err := state.Read(ctx, j.Store, model.VMIDPrefix+r.VMID.String())
	if err != nil || kv.CreateRevision != r.Created {
		return nil, state.WriteError("look up the image's template", err)
	}
	j.Tasks.AwaitCache(ctx)
	if f, err := j.Files.Owner(r.VMID); err == nil && f.Err == nil && f.Config.Template() && !f.Config.Incomplete() {
		if disks := f.Config.Disks(); len(disks) == 1 && disks[0].Volume == r.Volume {
			template = f.Config
		}
	}
	return template, nil
}

var notInHostName = regexp.MustCompile(`[^a-z0-9]+`)

// templateRequest describes a guest in no pool that has only the image.
func (j *job) templateRequest() (r api.CreateGuestRequest, disk string) {
	image := cmp.Or(j.Image.Name, storage.BaseName(j.Volume))
	image = notInHostName.ReplaceAllString(strings.ToLower(image), "-")
	name := strings.TrimRight(fmt.Sprintf("image-%.50s", image), "-")
	r.VMID = model.VMID(firstTemplateID + rand.IntN(templateIDs))
	r.Params = map[string]string{"description": fmt.Sprintf("Guests that are launched from %s are linked clones of "+
		"this template. You can destroy it when they are gone.", j.Volume)}
	if j.kind == model.VM {
		r.Params["name"], r.Params["virtio0"] = name, j.Storage+":0,import-from="+j.Volume
		return r, "virtio0"
	}
	r.Params["hostname"], r.Params["rootfs"] = name, fmt.Sprintf("%s:%d", j.Storage, j.baseGiB())
	r.Container, r.Format = &api.ContainerSource{Template: j.Volume}, api.FormatAuto
	if !j.Storages.Shared(j.Storage) {
		r.Format = string(storage.Raw)
		r.Params["description"] = fmt.Sprintf("Containers that are launched from %s on this node are reflinks of "+
			"this template. They do not depend on it, so you can destroy it.", j.Volume)
	}
	return r, "rootfs"
}

// createBase creates the template for a claimed key. If that fails, the guest gets a full copy. That may succeed
// because the guest's disk is larger than the template's, and otherwise it reports the same error.
func (j *job) createBase(ctx context.Context, key string, endClaim releaseFunc) (base, error) {
	r, disk := j.templateRequest()
	j.step("preparing the image for linked clones, as template %s", r.VMID)
	record := baseRecord{VMID: r.VMID}
	var template *pveconf.Guest
	convert := func(ctx context.Context) (err error) {
		if err := j.Disks.Template(ctx, r.VMID, "", j.task.Logf); err != nil {
			return err
		}
		if template, err = j.Disks.Files.Read(ctx, r.VMID); err != nil {
			return err
		}
		// the image file was replaced by an OCI image after isOCI had checked it
		if j.kind == model.CT && template.Container().Entrypoint != "" {
			return errors.New("an OCI image also sets options of its container")
		}
		kv, err := state.Read(ctx, j.Store, model.VMIDPrefix+r.VMID.String())
		record.Created, record.Volume = kv.CreateRevision, template.Disks()[0].Volume
		return err
	}
	blueprint := provision.Blueprint{CreateGuestRequest: r, Disk: disk, Created: convert}
	undo, err := j.Provisioner.Build(api.WithUser(ctx, access.Root), blueprint, j.task)
	if err != nil {
		j.task.Logf("the guest gets a full copy: %v", err)
		_ = endClaim(ctx, store.Delete(key)) // if this fails, the claim expires
		return existingBase(nil), ctx.Err()
	}
	return base{
		template: template,
		publish:  func(ctx context.Context) error { return endClaim(ctx, store.Put(key, state.MustJSON(record))) },
		abandon: func(ctx context.Context) error {
			_ = endClaim(ctx, store.Delete(key)) // if this fails, the claim expires
			return undo(ctx)
		},
	}, nil
}
