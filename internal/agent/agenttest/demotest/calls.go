package demotest

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// calls records the requests whose effect a test could not otherwise observe, because the node has neither root nor
// real guests.
type calls struct {
	mu       sync.Mutex
	list     []string
	failures map[string]error
}

// Calls returns the recorded requests in order, each as "Role.Method arguments".
func (c *calls) Calls() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.list)
}

// Record adds a request to Calls.
func (c *calls) Record(method, format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.list = append(c.list, strings.TrimSpace(method+" "+fmt.Sprintf(format, args...)))
}

// Fail makes a recorded method, such as "Power.Start", return err instead of doing its work. nil ends that.
func (c *calls) Fail(method string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failures == nil {
		c.failures = map[string]error{}
	}
	c.failures[method] = err
}

func (c *calls) failure(method string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failures[method]
}

// record is Record, and returns the method's failure.
func (c *calls) record(method, format string, args ...any) error {
	c.Record(method, format, args...)
	return c.failure(method)
}

// task records a request that the node cannot carry out, and starts a task that ends with the method's failure.
func (n *Node) task(ctx context.Context, typ, method, format string, args ...any) (string, error) {
	err := n.record(method, format, args...)
	return n.Agent.Tasks.RunTask(ctx, typ, func(context.Context, func(string, ...any)) error { return err })
}

func (n *Node) emptyTask(ctx context.Context, typ string, id model.VMID) (string, error) {
	return n.Agent.Tasks.Start(ctx, typ, id.String(), func(context.Context, *task.Task) error { return nil })
}

// change records a request for a guest, and passes it on to do unless PlanOnly is set.
func change[Q any](
	ctx context.Context, n *Node, method string, id model.VMID, q Q, do func(
		context.Context, model.VMID, Q,
	) (string, error),
) (string, error) {
	if err := n.record(method, "%d%s", id, describe(reflect.ValueOf(q))); err != nil {
		return "", err
	}
	if n.PlanOnly {
		return n.emptyTask(ctx, "plan", id)
	}
	return do(ctx, id, q)
}

// describe lists the fields of a request that are set.
func describe(q reflect.Value) (text string) {
	if q.Kind() != reflect.Struct {
		return fmt.Sprint(" ", q)
	}
	for field, value := range q.Fields() {
		switch value = reflect.Indirect(value); {
		case !value.IsValid() || value.IsZero() || field.Name == "VMID":
		case value.Kind() == reflect.Func || value.Kind() == reflect.Interface:
		case value.Kind() == reflect.Struct:
			text += describe(value)
		case value.Kind() != reflect.Map && value.Kind() != reflect.Slice || value.Len() > 0:
			text += fmt.Sprintf(" %s:%v", field.Name, value)
		}
	}
	return text
}

func (n *Node) recordGuestChanges() {
	b := &n.Backend
	b.Power, b.Guests, b.Edits = power{b.Power, n}, guests{b.Guests, n}, edits{b.Edits, n}
	b.Disks, b.Snapshots = disks{b.Disks, n}, snapshots{b.Snapshots, n}
}

type power struct {
	api.Power
	n *Node
}

func (r power) Start(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return change(ctx, r.n, "Power.Start", id, q, r.Power.Start)
}

func (r power) Shutdown(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return change(ctx, r.n, "Power.Shutdown", id, q, r.Power.Shutdown)
}

func (r power) Stop(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return change(ctx, r.n, "Power.Stop", id, q, r.Power.Stop)
}

func (r power) Reboot(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return change(ctx, r.n, "Power.Reboot", id, q, r.Power.Reboot)
}

func (r power) Suspend(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return change(ctx, r.n, "Power.Suspend", id, q, r.Power.Suspend)
}

func (r power) Resume(ctx context.Context, id model.VMID, q api.PowerRequest) (string, error) {
	return change(ctx, r.n, "Power.Resume", id, q, r.Power.Resume)
}

type guests struct {
	api.Guests
	n *Node
}

// Create does not unpack the template of a container, which needs root.
func (r guests) Create(ctx context.Context, q api.CreateGuestRequest) (string, error) {
	return change(ctx, r.n, "Guests.Create", q.VMID, q,
		func(ctx context.Context, id model.VMID, q api.CreateGuestRequest) (string, error) {
			if q.Container != nil {
				return r.n.emptyTask(ctx, "vzcreate", id)
			}
			return r.Guests.Create(ctx, q)
		})
}

func (r guests) Migrate(ctx context.Context, id model.VMID, q api.MigrateRequest) (string, error) {
	return change(ctx, r.n, "Guests.Migrate", id, q, r.Guests.Migrate)
}

type edits struct {
	api.GuestEdits
	n *Node
}

func (r edits) EditGuest(ctx context.Context, id model.VMID, e api.GuestEdit) error {
	if err := r.n.record("Edits.EditGuest", "%d%s", id, describe(reflect.ValueOf(e))); err != nil || r.n.PlanOnly {
		return err
	}
	return r.GuestEdits.EditGuest(ctx, id, e)
}

func (r edits) BeginEdit(ctx context.Context, id model.VMID, e api.GuestEdit) (string, error) {
	return change(ctx, r.n, "Edits.BeginEdit", id, e, r.GuestEdits.BeginEdit)
}

type snapshots struct {
	api.GuestSnapshots
	n *Node
}

func (r snapshots) CreateSnapshot(ctx context.Context, id model.VMID, q api.SnapshotRequest) (string, error) {
	return change(ctx, r.n, "Snapshots.CreateSnapshot", id, q, r.GuestSnapshots.CreateSnapshot)
}

func (r snapshots) Rollback(ctx context.Context, id model.VMID, name string, start bool) (string, error) {
	return change(ctx, r.n, "Snapshots.Rollback", id, fmt.Sprint(name, " start ", start),
		func(ctx context.Context, id model.VMID, _ string) (string, error) {
			return r.GuestSnapshots.Rollback(ctx, id, name, start)
		})
}

type disks struct {
	api.GuestDisks
	n *Node
}

func (r disks) Clone(ctx context.Context, id model.VMID, q api.CloneRequest) (string, error) {
	return change(ctx, r.n, "Disks.Clone", id, q, r.GuestDisks.Clone)
}

func (r disks) ResizeDisk(ctx context.Context, id model.VMID, q api.ResizeDiskRequest) (string, error) {
	return change(ctx, r.n, "Disks.ResizeDisk", id, q, r.GuestDisks.ResizeDisk)
}

func (r disks) MoveDisk(ctx context.Context, id model.VMID, q api.MoveDiskRequest) (string, error) {
	return change(ctx, r.n, "Disks.MoveDisk", id, q, r.GuestDisks.MoveDisk)
}

func (r disks) ReassignDisk(ctx context.Context, id model.VMID, q api.ReassignDiskRequest) (string, error) {
	return change(ctx, r.n, "Disks.ReassignDisk", id, q, r.GuestDisks.ReassignDisk)
}

func (r disks) SuspendToDisk(ctx context.Context, id model.VMID, q string) (string, error) {
	return change(ctx, r.n, "Disks.SuspendToDisk", id, q, r.GuestDisks.SuspendToDisk)
}
