package bulk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// A guest's task is polled at growing intervals: a pause takes milliseconds, a migration minutes.
	firstPoll, slowestPoll = 20 * time.Millisecond, time.Second
	// outageLimit is how long the node of a guest's task may be unreachable. It covers a restart of that node's daemon.
	outageLimit = time.Minute
	// maxStateAge bounds how often a job lists the guests, which asks every node.
	maxStateAge = 2 * time.Second
	// maxListedFailures is how many failed guests the task's exit status lists.
	maxListedFailures = 10
)

// entry is one guest of a job. While the job runs, only the guest's worker uses it.
type entry struct {
	model.Guest
	startup   pveconf.Startup
	onBoot    bool
	err       error // why it failed
	succeeded bool  // its request succeeded
}

func (e *entry) String() string {
	if e.Name == "" {
		return "guest " + e.VMID.String()
	}
	return fmt.Sprintf("guest %s (%s)", e.VMID, e.Name)
}

// job is one run of an action.
type job struct {
	action
	guests  api.Guests
	send    rest.Sender
	workers int
	logf    func(format string, args ...any)

	mu       sync.Mutex
	listedAt time.Time                  // when states was read
	states   map[model.VMID]model.Guest // nil until the list from the request is too old
}

// refresh updates a guest's state, which may have changed while it waited for its turn.
func (j *job) refresh(ctx context.Context, e *entry) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if time.Since(j.listedAt) > maxStateAge {
		all, err := j.guests.List(ctx)
		if err != nil {
			return err
		}
		j.listedAt, j.states = time.Now(), map[model.VMID]model.Guest{}
		for _, g := range all {
			j.states[g.VMID] = g
		}
	}
	if g, ok := j.states[e.VMID]; ok {
		e.Guest = g
	}
	return nil
}

// run handles every guest, even after failures. Cancelling it leaves the guests' tasks running and starts no others.
func (j *job) run(ctx context.Context, all []*entry) error {
	if len(all) == 0 {
		j.logf("there are no guests")
	}
	groups := j.groups(ctx, all)
	for i, group := range groups {
		j.runGroup(ctx, group)
		if delay := startDelay(group); j.order == startOrder && delay > 0 && i < len(groups)-1 {
			j.logf("waiting %s (startup delay)", delay)
			wait.Sleep(ctx, delay)
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return summary(all)
}

// groups splits the guests by startup order. Guests without an order start last and stop first.
func (j *job) groups(ctx context.Context, all []*entry) [][]*entry {
	if j.order == unordered {
		return [][]*entry{all}
	}
	byOrder := map[int64][]*entry{}
	for _, e := range all {
		j.readOptions(ctx, e)
		order := e.startup.Order
		if order < 0 {
			order = math.MaxInt64
		}
		byOrder[order] = append(byOrder[order], e)
	}
	var groups [][]*entry
	for _, order := range slices.Sorted(maps.Keys(byOrder)) {
		groups = append(groups, byOrder[order])
	}
	if j.order == reverseOrder {
		slices.Reverse(groups)
	}
	return groups
}

// readOptions uses the defaults for a configuration that cannot be read: such a guest can still be stopped.
func (j *job) readOptions(ctx context.Context, e *entry) {
	e.startup = pveconf.Startup{Order: -1}
	if e.err != nil {
		return
	}
	conf, err := j.guests.Config(ctx, e.VMID)
	if err != nil {
		return
	}
	options := &pveconf.Guest{}
	for _, key := range []string{"onboot", "startup"} {
		if value, ok := conf.Values[key]; ok {
			_ = options.Set(key, value) // an invalid value leaves the default
		}
	}
	e.onBoot = options.OnBoot()
	if startup, ok := options.Startup(); ok {
		e.startup = startup
	}
}

func startDelay(group []*entry) time.Duration {
	var seconds int64
	for _, e := range group {
		if e.succeeded {
			seconds = max(seconds, e.startup.UpSeconds)
		}
	}
	return time.Duration(seconds) * time.Second
}

func (j *job) runGroup(ctx context.Context, group []*entry) {
	var wg sync.WaitGroup
	defer wg.Wait()
	slots := make(chan struct{}, j.workers)
	for _, e := range group {
		slots <- struct{}{}
		if ctx.Err() != nil {
			return
		}
		wg.Go(func() {
			defer func() { <-slots }()
			j.logf("%s: %s", e, j.handle(ctx, e))
		})
	}
}

// handle acts on one guest and returns the result for the log.
func (j *job) handle(ctx context.Context, e *entry) string {
	if e.err == nil {
		e.err = j.refresh(ctx, e)
	}
	if e.err == nil {
		e.Node, e.err = j.guests.Owner(ctx, e.VMID) // it may have moved since the job began
	}
	if e.err != nil {
		return "failed: " + rest.Explain(e.err)
	}
	s := j.plan(e)
	if s.skip != "" {
		return "skipped: " + s.skip
	}
	var upid string
	node := "/nodes/" + e.Node
	e.err = j.send(ctx, http.MethodPost, node+"/"+e.Kind().Type()+"/"+e.VMID.String()+"/"+s.path, s.params, &upid)
	if e.err == nil {
		e.err = j.await(ctx, node+"/tasks/"+upid+"/status")
	}
	switch {
	case e.err == nil:
		e.succeeded = true
		return s.done
	case ctx.Err() != nil && upid != "":
		return "its task continues: " + upid
	}
	return "failed: " + rest.Explain(e.err)
}

// await polls a task's status until it has ended, and returns its error.
func (j *job) await(ctx context.Context, path string) error {
	lastResponse := time.Now()
	for pause := firstPoll; ctx.Err() == nil; pause = min(2*pause, slowestPoll) {
		var task struct{ Status, ExitStatus string }
		err := j.send(ctx, http.MethodGet, path, nil, &task)
		switch {
		case err == nil && task.Status == "running":
			lastResponse = time.Now()
		case err == nil && model.TaskFailed(task.ExitStatus):
			return errors.New(task.ExitStatus)
		case err == nil:
			return nil
		case !errors.Is(err, model.ErrUnavailable) || time.Since(lastResponse) > outageLimit:
			return fmt.Errorf("the result is unknown: %s", rest.Explain(err))
		}
		wait.Sleep(ctx, pause)
	}
	return ctx.Err()
}

// summary is the task's error, nil if no guest failed.
func summary(all []*entry) error {
	var failed []string
	for _, e := range all {
		if e.err != nil {
			failed = append(failed, e.VMID.String())
		}
	}
	count := len(failed)
	if count == 0 {
		return nil
	}
	if count > maxListedFailures {
		failed = append(failed[:maxListedFailures], "...")
	}
	return fmt.Errorf("%d of %d guests failed (%s); see the task log", count, len(all), strings.Join(failed, ", "))
}
