package qemuvm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga"
)

// trimTimeout bounds a trim of all of a guest's disks.
const trimTimeout = 10 * time.Minute

// trim has the guest trim its file systems. The guest cannot tell whether its discards are ignored, so trim fails if
// all disks ignore them, and otherwise adds those that do to the response as "warnings".
func (g *GuestAgents) trim(ctx context.Context, c *qga.Client, id model.VMID) (json.RawMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, trimTimeout)
	defer cancel()
	f, err := g.Files.Readable(id)
	if err != nil {
		return nil, err
	}
	p := Of(g.Processes.Get(id))
	if p == nil {
		return nil, model.Errorf(model.ErrBusy, "VM %s is not running", id)
	}
	var ignored []string
	effective := false
	for _, d := range p.Spec().Disks {
		if !d.CanDiscard() {
			continue
		}
		if problem := discardProblem(ctx, id, f.Config, d); problem != "" {
			ignored = append(ignored, d.ID+": "+problem)
		} else {
			effective = true
		}
	}
	if !effective && len(ignored) > 0 {
		return nil, model.Errorf(model.ErrInvalid, "a trim of VM %s would free no space: %s", id,
			strings.Join(ignored, ". "))
	}
	end, err := g.BeginTrim(id)
	if err != nil {
		return nil, err
	}
	defer end()
	if err := checkNotCaptured(ctx, id, p); err != nil {
		return nil, err
	}
	answer, err := c.Query[json.RawMessage](ctx, "guest-fstrim", nil)
	if err != nil {
		return nil, err
	}
	if err := checkNotCaptured(ctx, id, p); err != nil || len(ignored) == 0 {
		return answer, err
	}
	var result struct {
		Paths    json.RawMessage `json:"paths,omitempty"`
		Warnings []string        `json:"warnings"`
	}
	_ = json.Unmarshal(answer, &result) // old guest agents return no paths
	result.Warnings = ignored
	return state.MustJSON(result), nil
}

// discardProblem says why a disk of a running VM ignores discards and what to do, or returns "".
func discardProblem(ctx context.Context, id model.VMID, conf *pveconf.Guest, d qemu.Disk) string {
	var problems []string
	if !d.Discard && !d.Passthrough {
		value := d.Volume + ",discard=on"
		if i := slices.IndexFunc(conf.Drives(), func(c pveconf.Disk) bool { return c.Key == d.ID }); i >= 0 {
			value = conf.Drives()[i].Props.Set("discard", "on").Print(pveconf.DiskFormat())
		}
		problems = append(problems, fmt.Sprintf("discards are turned off; run `sauh vm set %s --set %s=%s` and "+
			"`sauh vm reboot %[1]s`", id, d.ID, value))
	}
	switch err := d.CheckDiscards(ctx); {
	case errors.Is(err, qemu.ErrDiscardUnsafe):
		problems = append(problems, fmt.Sprintf("%v; run `sauh vm reboot %s`", err, id))
	case err != nil:
		problems = append(problems, fmt.Sprintf("%v; move the disk to a storage that can, such as a mount of NFS 4.2, "+
			"with `sauh vm disk move %s %s --storage STORAGE --delete`", err, id, d.ID))
	}
	return strings.Join(problems, ". Also, ")
}

// checkNotCaptured fails while the VM's disks have a copy-before-write filter (see package dirty), which drops
// discards.
func checkNotCaptured(ctx context.Context, id model.VMID, p *VM) error {
	ctx, cancel := context.WithTimeout(ctx, qga.DefaultTimeout)
	defer cancel()
	var nodes []struct {
		Driver string `json:"drv"`
	}
	// an unresponsive monitor must not prevent the trim
	_ = p.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &nodes)
	for _, n := range nodes {
		if n.Driver == "copy-before-write" {
			return model.Errorf(model.ErrBusy, "VM %s ignores discards while a backup, clone or replication reads its "+
				"disks; trim it when that has finished", id)
		}
	}
	return nil
}
