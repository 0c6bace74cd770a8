package migration_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// restartFixture has the running container 200 on n1, and records what happens to it and what n2 is asked.
type restartFixture struct {
	*agenttest.Node
	migration.Containers // unused methods
	source               *migration.Source
	served               []disks.ServedVolume
	// before runs before each event, which fails if it returns an error.
	before func(event string) error

	mu     sync.Mutex
	events []string // guarded by mu
}

type runningInstance struct{ guest.Instance }

func (runningInstance) Status(context.Context) (string, error) { return guest.StatusRunning, nil }
func (runningInstance) Info() guest.Info                       { return guest.Info{PID: 7} }

const sharedRoot = "rootfs: nas:200/vm-200-disk-0.raw,size=1M\n"

func newRestartFixture(t *testing.T) *restartFixture {
	t.Helper()
	r := &restartFixture{Node: agenttest.NewAPINode(t), before: func(string) error { return nil }}
	r.source = r.Member.MigrationSource
	r.source.Liveness = agenttest.AllOnline{Cache: r.Member.Cache}
	r.source.Containers = r
	r.source.Start = func(context.Context, model.VMID, guest.Logf) error { return r.event("start on n1") }
	r.source.Peers = r.Receiver(func(w http.ResponseWriter, req *http.Request) {
		_, _ = io.Copy(io.Discard, req.Body)
		what := path.Base(req.URL.Path)
		switch err := r.event(what); {
		case errors.Is(err, errors.ErrUnsupported):
			http.NotFound(w, req)
		case err != nil:
			fmt.Fprintf(w, `{"error":%q}`, err)
		case what == "volume":
			fmt.Fprint(w, `{"data":"local:200/vm-200-disk-5.raw"}`)
		default:
			fmt.Fprint(w, "{}")
		}
	})
	r.Put(model.CT.ConfigKey("n1", 200), sharedRoot)
	r.Member.Processes.Set(200, guest.NewProcess(runningInstance{}, false))
	t.Cleanup(func() { r.Member.Processes.Set(200, nil) })
	return r
}

// withSnapshot gives the container a local volume that cannot be copied ahead, and returns its file.
func (r *restartFixture) withSnapshot() string {
	file := filepath.Join(r.Storage("local", ""), "images", "200", "vm-200-disk-0.raw")
	testutil.Must(r.T,
		errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, make([]byte, 4096), 0o600)))
	const conf = "rootfs: local:200/vm-200-disk-0.raw,size=4K\n"
	r.Put(model.CT.ConfigKey("n1", 200), conf+"\n[one]\n"+conf+"snaptime: 1\n")
	r.served = []disks.ServedVolume{{Key: "rootfs", Volume: "local:200/vm-200-disk-0.raw"}}
	return file
}

func (r *restartFixture) event(name string) error {
	r.mu.Lock()
	if name != "history" {
		r.events = append(r.events, name)
	}
	r.mu.Unlock()
	return r.before(name)
}

func (r *restartFixture) seen() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.events, ", ")
}

func (r *restartFixture) want(events, owner string) {
	r.T.Helper()
	if got := r.seen(); got != events {
		r.T.Errorf("events: %q, want %q", got, events)
	}
	if r.Get(model.CT.ConfigKey(owner, 200)) == "" || r.Get(model.IntentPrefix+"200") != "" {
		r.T.Errorf("%s does not own the container, or an intent remains", owner)
	}
}

func (r *restartFixture) migrate() error {
	return r.Run(r.source.Migrate(r.T.Context(), 200, api.MigrateRequest{Target: "n2", Restart: true}))
}

func (r *restartFixture) Running(id model.VMID) disks.Container {
	if r.Member.Processes.Get(id) == nil {
		return nil
	}
	return fakeContainer{r: r}
}

type fakeContainer struct {
	disks.Container // unused methods
	r               *restartFixture
}

func (c fakeContainer) PID() int                                  { return 7 }
func (c fakeContainer) Copier(string) disks.VolumeCopier          { return new(dirty.CloneTracker) }
func (c fakeContainer) Volumes() []disks.ServedVolume             { return c.r.served }
func (c fakeContainer) Halt(context.Context, time.Duration) error { return c.r.event("halt") }

func (c fakeContainer) End(context.Context) error {
	c.r.Member.Processes.Set(200, nil)
	return c.r.event("end")
}

func failAt(event string, err error) func(string) error {
	return func(now string) error {
		if now == event {
			return err
		}
		return nil
	}
}

const checked = "check-container, check-container, "

func TestARunningContainerMigratesOnlyByRestart(t *testing.T) {
	r := newRestartFixture(t)
	file := r.withSnapshot()
	_, err := r.source.Migrate(t.Context(), 200, api.MigrateRequest{Target: "n2", Online: true})
	testutil.WantErrorWith(t, err, model.ErrInvalid, "add --restart")
	testutil.Must(t, r.migrate())
	r.want(checked+"halt, end, volume, start", "n2")
	if conf := r.Get(model.CT.ConfigKey("n2", 200)); strings.Count(conf, "vm-200-disk-5") != 2 {
		t.Errorf("the configuration and its snapshot do not name the new volume:\n%s", conf)
	}
	if _, err := os.Stat(file); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the source's volume remains: %v", err)
	}
}

func TestAFailedRestartMigrationStartsTheContainerOnItsOwner(t *testing.T) {
	for failing, want := range map[string]struct{ events, owner string }{
		"halt":   {"halt, halt, end, start on n1", "n1"},
		"volume": {"halt, end, volume, start on n1, clear", "n1"},
		"start":  {"halt, end, volume, start", "n2"},
	} {
		t.Run(failing, func(t *testing.T) {
			r := newRestartFixture(t)
			file := r.withSnapshot()
			r.before = failAt(failing, errors.New("injected failure"))
			if err := r.migrate(); err == nil || !strings.Contains(err.Error(), "injected failure") {
				t.Errorf("the migration ended with %v", err)
			}
			r.want(checked+want.events, want.owner)
			if _, err := os.Stat(file); (err == nil) != (want.owner == "n1") {
				t.Errorf("the source's volume: %v", err)
			}
		})
	}
}

func TestAContainerThatPowersOffDuringTheCopyStaysStopped(t *testing.T) {
	r := newRestartFixture(t)
	r.before = func(string) error {
		if r.seen()+", " == checked {
			r.Member.Processes.Set(200, nil)
		}
		return nil
	}
	testutil.WantErrorWith(t, r.migrate(), model.ErrConflict, "stopped while its volumes were being copied")
	r.want("check-container, check-container", "n1")
}

func TestCancellingDuringTheShutdownRestartsTheContainerOnTheSource(t *testing.T) {
	r := newRestartFixture(t)
	upid := make(chan string, 1)
	cancel := sync.OnceValue(func() error { return r.Agent.Tasks.CancelTask(t.Context(), <-upid) })
	r.before = func(event string) error {
		if event == "halt" {
			return cancel()
		}
		return nil
	}
	id := testutil.Value(r.source.Migrate(t.Context(), 200, api.MigrateRequest{Target: "n2", Restart: true}))(t)
	upid <- id
	if r.Run(id, nil) == nil {
		t.Error("the migration succeeded")
	}
	r.want(checked+"halt, halt, end, start on n1", "n1")
}

func TestContainerRestartsOnceMigrationRecordIsDeleted(t *testing.T) {
	r := newRestartFixture(t)
	r.withSnapshot()
	r.before = func(event string) error {
		if event != "volume" {
			return nil
		}
		r.Store.OnTxn(func(store.Txn) error { return store.ErrNoQuorum })
		return errors.New("injected failure")
	}
	if r.migrate() == nil {
		t.Fatal("the migration succeeded")
	}
	r.Store.OnTxn(nil)
	r.Delete(model.IntentPrefix + "200") // as the agent does when it resolves an interrupted migration
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { r.source.ResumeRestarts(ctx, r.Member.Log) })
	testutil.Eventually(t, "the state file is gone", func() bool {
		left, _ := filepath.Glob(filepath.Join(r.source.Dir, "*.restart"))
		return len(left) == 0
	})
	cancel()
	wg.Wait()
	r.want(checked+"halt, end, volume, clear, start on n1", "n1")
}

func TestContainerPreflightReportsBindMountsSnapshotsAndOldNodes(t *testing.T) {
	r := newRestartFixture(t)
	check := func() api.MigrationCheck {
		return testutil.Value(r.source.CheckMigration(t.Context(), 200, "n2", ""))(t)
	}
	r.Put(model.CT.ConfigKey("n1", 200), "mp0: /srv,mp=/srv\n"+sharedRoot)
	if got := check(); !got.Running || len(got.Blockers) != 1 || fmt.Sprint(got.LocalResources) != "[mp0]" {
		t.Errorf("with a local bind mount: %+v", got)
	}
	r.Put(model.CT.ConfigKey("n1", 200), "mp0: /srv,mp=/srv,shared=1\n"+sharedRoot)
	if got := check(); !got.Targets[0].Eligible || len(got.LocalResources) > 0 {
		t.Errorf("with a shared bind mount: %+v", got)
	}
	r.withSnapshot()
	if got := check().Targets[0]; !got.Eligible || !strings.Contains(fmt.Sprint(got.Warnings), "during the downtime") {
		t.Errorf("with a snapshot: %+v", got)
	}
	r.before = failAt("check-container", errors.ErrUnsupported)
	if got := check().Targets[0]; got.Eligible || !strings.Contains(fmt.Sprint(got.Reasons), "older version") {
		t.Errorf("with an old node: %+v", got)
	}
}
