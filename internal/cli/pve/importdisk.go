package pve

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
)

// importCommands are the commands of qm that import disks and guests.
func importCommands() []pveCommand {
	return []pveCommand{
		{
			name: "disk import", old: "importdisk", args: "VMID SOURCE STORAGE", options: "vmid source storage format target-disk",
			do: importDisk, short: "Import a disk image into a guest", example: "100 debian-12.qcow2 nas",
		},
		{
			name: "importovf", args: "VMID MANIFEST STORAGE", options: "vmid manifest storage format dryrun?", do: importOVF,
			short: "Create a guest from an OVF or OVA appliance", example: "100 appliance.ovf nas",
		},
	}
}

// importDisk leaves the new disk unused, as Proxmox VE does, unless --target-disk says where it goes: it is plugged in at a free place and taken out again.
func importDisk(r *pveRun) error {
	if err := r.allowed("vmid", "source", "storage", "format", "target-disk"); err != nil {
		return err
	}
	g, err := r.guest()
	if err != nil {
		return err
	}
	if g.Status != "stopped" && !r.params.Has("target-disk") {
		return fmt.Errorf("guest %s is running; specify where to attach the disk, such as --target-disk scsi1, or stop the guest", g.VMID)
	}
	before, err := r.c.GuestConfig(r.ctx, g.Node, g.VMID, false)
	if err != nil {
		return err
	}
	disk := r.params.Get("target-disk")
	for n := 30; disk == ""; n-- {
		if name := fmt.Sprintf("scsi%d", n); before.Values[name] == "" {
			disk = name
		}
	}
	source := r.params.Get("source")
	if !strings.Contains(source, ":") { // a file, and no volume of a storage
		if source, err = filepath.Abs(source); err != nil {
			return err
		}
	}
	value := r.params.Get("storage") + ":0,import-from=" + source
	if format := r.params.Get("format"); format != "" {
		value += ",format=" + format
	}
	upid, err := r.c.BeginEdit(r.ctx, g.Node, g.VMID, api.GuestEdit{Edit: pending.Edit{Set: map[string]string{disk: value}}})
	if err != nil {
		return err
	}
	if err := r.env.WaitTask(r.ctx, r.c, upid, "import of "+source, nil); err != nil {
		return err
	}
	if !r.params.Has("target-disk") {
		if err := r.c.EditGuest(r.ctx, g.Node, g.VMID, api.GuestEdit{Edit: pending.Edit{Delete: []string{disk}}}); err != nil {
			return fmt.Errorf("the disk was imported as %s, but could not be detached: %w", disk, err)
		}
	}
	return r.sayImported(g, before)
}

// sayImported names what the configuration has now and did not have before.
func (r *pveRun) sayImported(g model.Guest, before api.GuestConfig) error {
	after, err := r.c.GuestConfig(r.ctx, g.Node, g.VMID, false)
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(after.Values)) {
		if volume, _, _ := strings.Cut(after.Values[key], ","); strings.Contains(volume, ":") && before.Values[key] != after.Values[key] {
			r.env.Say("%s: successfully imported disk '%s'", key, volume)
			return nil
		}
	}
	return errors.New("the image was imported, but the guest configuration does not reference the disk; run 'sauh vm disk rescan' to add it")
}
