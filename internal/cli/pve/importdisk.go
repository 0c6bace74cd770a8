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
			name: "disk import", aliases: "importdisk", args: "VMID SOURCE STORAGE",
			options: "vmid source storage format target-disk",
			do:      importDisk, short: "Import a disk image into a guest", example: "100 debian-12.qcow2 nas",
		},
		{
			name: "importovf", args: "VMID MANIFEST STORAGE", options: "vmid manifest storage format dryrun?",
			do:    importOVF,
			short: "Create a guest from an OVF or OVA appliance", example: "100 appliance.ovf nas",
		},
	}
}

// importDisk leaves the new disk as an unused disk, as Proxmox VE does, unless --target-disk says where it goes. The
// API creates only attached disks, so importDisk attaches it to a spare slot and then detaches it.
func importDisk(r *pveRun) error {
	if err := r.checkOptions("vmid", "source", "storage", "format", "target-disk"); err != nil {
		return err
	}
	g, err := r.guest()
	if err != nil {
		return err
	}
	before, err := r.c.GuestConfig(r.ctx, g.Node, g.VMID, false)
	if err != nil {
		return err
	}
	disk, spare := r.params.Get("target-disk"), ""
	if disk == "" {
		if spare, err = r.spareSlot(g, before); err != nil {
			return err
		}
		disk = spare
	}
	source := r.params.Get("source")
	if name, _, found := strings.Cut(source, ":"); !found || strings.Contains(name, "/") { // a file
		if source, err = filepath.Abs(source); err != nil {
			return err
		}
	}
	value := r.params.Get("storage") + ":0,import-from=" + strings.ReplaceAll(source, ",", "%2C")
	if format := r.params.Get("format"); format != "" {
		value += ",format=" + format
	}
	upid, err := r.c.BeginEdit(r.ctx, g.Node, g.VMID, api.GuestEdit{Set: map[string]string{disk: value}})
	if err == nil {
		err = r.env.WaitTask(r.ctx, r.c, upid, "import of "+source, nil)
	}
	if err != nil && spare != "" {
		return slotError{err, spare}
	} else if err != nil {
		return err
	}
	if spare != "" {
		detach := pending.Edit{Delete: []string{disk}}
		// the option protection forbids deleting a disk
		if g.Status != "stopped" && before.Values["protection"] == "1" {
			detach = pending.Edit{Revert: []string{disk}}
		}
		if err := r.c.EditGuest(r.ctx, g.Node, g.VMID, api.GuestEdit{Edit: detach}); err != nil {
			return fmt.Errorf("the disk was imported as %s, but could not be detached: %w", disk, err)
		}
	}
	return r.printImported(g, before)
}

// spareSlot returns a free drive key. For a running guest it is on a bus without hotplug, so the guest notices nothing.
func (r *pveRun) spareSlot(g model.Guest, next api.GuestConfig) (string, error) {
	slots := strings.Fields("sata5 sata4 sata3 sata2 sata1 sata0 ide3 ide1 ide0 ide2")
	current := next
	if g.Status == "stopped" && next.Values["protection"] == "1" {
		return "", fmt.Errorf("guest %s is protected; specify where to attach the disk with --target-disk, or run "+
			"'qm set %[1]s --protection 0' first", g.VMID)
	}
	if g.Status == "stopped" {
		for n := range 31 {
			slots = slices.Insert(slots, 0, fmt.Sprintf("scsi%d", n))
		}
	} else {
		var err error
		if current, err = r.c.GuestConfig(r.ctx, g.Node, g.VMID, true); err != nil {
			return "", err
		}
	}
	for _, slot := range slots {
		if next.Values[slot] == "" && current.Values[slot] == "" {
			return slot, nil
		}
	}
	return "", fmt.Errorf("guest %s has no spare drive slot; specify where to attach the disk with --target-disk",
		g.VMID)
}

// slotError removes the name of the spare slot from an error message, because the user did not name that slot.
type slotError struct {
	error
	slot string
}

func (e slotError) Error() string { return strings.ReplaceAll(e.error.Error(), e.slot+": ", "") }

func (e slotError) Unwrap() error { return e.error }

// printImported prints the keys that the import has added to the configuration.
func (r *pveRun) printImported(g model.Guest, before api.GuestConfig) error {
	after, err := r.c.GuestConfig(r.ctx, g.Node, g.VMID, false)
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(after.Values)) {
		if volume, _, _ := strings.Cut(after.Values[key], ","); strings.Contains(volume, ":") &&
			before.Values[key] != after.Values[key] {
			r.env.Say("%s: successfully imported disk '%s'", key, volume)
			return nil
		}
	}
	return errors.New("the image was imported, but the guest configuration does not reference the disk; " +
		"run 'sauh vm disk rescan' to add it")
}
