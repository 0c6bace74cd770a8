package api

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// editPatience is for a change of a guest on another node: an image may be copied for it, and a guest that runs has to release devices.
const editPatience = time.Hour

func (s *server) guestConfigRoutes() []route {
	edit := []param{text("delete"), text("revert"), flag("force"), flag("skiplock"), text("digest")}
	return []route{
		here("GET /sauh/guests/{vmid}/config", s.guestStored),
		onNode("GET /nodes/{node}/qemu/{vmid}/config", s.guestConfig, flag("current"), text("snapshot")),
		onNode("GET /nodes/{node}/qemu/{vmid}/pending", s.guestPending),
		patient(editPatience, withGuestKeys(onNode("PUT /nodes/{node}/qemu/{vmid}/config", s.guestEdit, edit...))),
		withGuestKeys(onNode("POST /nodes/{node}/qemu/{vmid}/config", s.guestBeginEdit, append(edit, integer("background_delay", 1, 30))...)),
		patient(editPatience, onNode("PUT /nodes/{node}/qemu/{vmid}/unlink", s.guestUnlink, required(text("idlist")), flag("force"))),
	}
}

// guestConfig is the configuration that the guest has from its next start on or, with current, now.
func (s *server) guestConfig(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	if snap := c.args["snapshot"]; snap != "" {
		return s.keptConfig(ctx, id, snap)
	}
	return s.storedConfig(ctx, id, c.args.bool("current"))
}

// guestStored is any guest's configuration as this node's copy of the store has it, also while its node is off.
func (s *server) guestStored(ctx context.Context, c *call) (any, error) {
	return s.storedConfig(ctx, c.args.vmid(), false)
}

// storedConfig prints numbers and booleans as JSON numbers, everything else as strings.
func (s *server) storedConfig(ctx context.Context, id model.VMID, current bool) (any, error) {
	cfg, err := s.b.Guests.Config(ctx, id)
	if err != nil {
		return nil, err
	}
	out := obj{"digest": cfg.Digest}
	for k, v := range cfg.Values {
		out[k] = typedValue(k, v)
	}
	for _, r := range cfg.Rows {
		switch {
		case current || !r.Waits():
		case r.Delete:
			delete(out, r.Key)
		default:
			out[r.Key] = typedValue(r.Key, r.Pending)
		}
	}
	if out["template"] == int64(0) {
		delete(out, "template") // clients take any value for "is a template"
	}
	return out, nil
}

func typedValue(key, value string) any {
	if key == "cipassword" {
		return cloudinit.Hidden
	}
	if !pveconf.Numeric(key) {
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

// guestPending lists each key with its value and, where something waits for the next start, that.
func (s *server) guestPending(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	cfg, err := s.b.Guests.Config(ctx, id)
	if err != nil {
		return nil, err
	}
	rows := slices.SortedFunc(slices.Values(cfg.Rows), func(a, b pending.Row) int { return strings.Compare(a.Key, b.Key) })
	out := []obj{{"key": "digest", "value": cfg.Digest}}
	for _, r := range rows {
		o := obj{"key": r.Key}
		if r.Value != "" {
			o["value"] = typedValue(r.Key, r.Value)
		}
		if r.Pending != "" {
			o["pending"] = typedValue(r.Key, r.Pending)
		}
		if r.Delete {
			o["delete"] = 1
		}
		if r.Force {
			o["delete"] = 2
		}
		if r.Why != "" { // Sauh's own key
			o["why"] = r.Why
		}
		out = append(out, o)
	}
	return out, nil
}

func (s *server) guestEdit(ctx context.Context, c *call) (any, error) {
	id, e, err := s.readEdit(ctx, c)
	if err != nil {
		return nil, err
	}
	return nil, editError(s.b.Edits.EditGuest(ctx, id, e))
}

func (s *server) guestBeginEdit(ctx context.Context, c *call) (any, error) {
	id, e, err := s.readEdit(ctx, c)
	if err != nil {
		return nil, err
	}
	upid, err := s.b.Edits.BeginEdit(ctx, id, e)
	if err != nil {
		return nil, editError(err)
	}
	return s.unlessDone(ctx, c, upid, "background_delay", fmt.Sprintf("failed to update VM %d: ", id))
}

// unlessDone answers with a task, or with nothing if that ended well within the seconds that the parameter delay says. The refusal of one that did not begins with failed.
func (s *server) unlessDone(ctx context.Context, c *call, upid, delay, failed string) (any, error) {
	if !c.args.has(delay) {
		return upid, nil
	}
	late, cancel := context.WithTimeout(ctx, time.Duration(c.args.int(delay, 1))*time.Second)
	defer cancel()
	t, err := s.endOf(late, upid)
	switch {
	case err != nil || t.End == 0:
		return upid, nil //nolint:nilerr // it goes on, and who looks the task up will see
	case model.TaskFailed(t.ExitStatus):
		return nil, errorf(http.StatusInternalServerError, "%s%s", failed, t.ExitStatus)
	}
	return nil, nil
}

// endOf looks at a task until it ended or ctx is done.
func (s *server) endOf(ctx context.Context, upid string) (model.Task, error) {
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	for {
		t, err := s.b.Tasks.Task(ctx, upid)
		if err != nil || t.End != 0 {
			return t, err
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return t, nil
		}
	}
}

// guestUnlink takes disks away: their volumes are kept as unused[n], and deleted with force or when they are that already.
func (s *server) guestUnlink(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	keys, err := keyList("idlist", c.args["idlist"], nil)
	if err != nil {
		return nil, err
	}
	return nil, editError(s.b.Edits.EditGuest(ctx, id, GuestEdit{Edit: pending.Edit{Delete: keys, Force: c.args.bool("force")}}))
}

func (s *server) readEdit(ctx context.Context, c *call) (model.VMID, GuestEdit, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return id, GuestEdit{}, err
	}
	e := GuestEdit{
		Edit:   pending.Edit{Set: map[string]string{}, Force: c.args.bool("force")},
		Digest: c.args["digest"], SkipLock: c.args.bool("skiplock"),
	}
	for k, v := range c.args {
		if pveconf.Settable(k) {
			e.Set[k] = v
		}
	}
	if err := s.mayReplace(ctx, c, e.Set); err != nil {
		return id, e, err
	}
	if e.Delete, err = keyList("delete", c.args["delete"], e.Set); err != nil {
		return id, e, err
	}
	if e.Revert, err = keyList("revert", c.args["revert"], e.Set); err != nil {
		return id, e, err
	}
	for _, k := range e.Revert {
		if slices.Contains(e.Delete, k) {
			return id, e, invalidParam("revert", "you can't use '-delete %s' and '-revert %s' at the same time", k, k)
		}
	}
	if c.args.has("force") && !c.args.has("delete") {
		return id, e, invalidParam("delete", "missing property - 'force' requires this property")
	}
	if len(e.Set) == 0 && len(e.Delete) == 0 && len(e.Revert) == 0 {
		return id, e, errorf(http.StatusInternalServerError, "no options specified")
	}
	return id, e, nil
}

// keyList reads a list of keys.
func keyList(param, list string, set map[string]string) ([]string, error) {
	keys := pveconf.SplitList(list)
	for _, k := range keys {
		if !pveconf.Settable(k) {
			return nil, invalidParam(param, "unknown setting '%s'", k)
		}
		if _, both := set[k]; both {
			return nil, invalidParam(param, "you can't use '%s' and -%s %s at the same time", k, param, k)
		}
	}
	sort.Strings(keys)
	return keys, nil
}

// editError has the text that clients know for a file that somebody else changed.
func editError(err error) error {
	if !errors.Is(err, model.ErrConflict) {
		return err
	}
	e := errorf(http.StatusInternalServerError, "detected modified configuration - file changed by other user? Try again.")
	e.kind = KindOf(model.ErrConflict)
	return e
}
