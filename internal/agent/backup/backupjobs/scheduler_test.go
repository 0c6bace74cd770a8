package backupjobs_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/testutil"
)

// cluster has the nodes n1 with guest 100, n2 with guests 101 and 102, and n3 with none. The pool web has guests 100
// and 101. Its clock starts at a full hour.
type cluster struct {
	t     *testing.T
	mem   *mem.Cluster
	store store.Store
	began time.Time
	nodes map[string]*node

	mu       sync.Mutex
	offline  map[string]bool
	duration map[string]time.Duration // of a backup, by node
	failing  string                   // the node whose backups fail
	tasks    map[string]model.Task
	runs     []string
	posted   []string
}

type node struct {
	*backupjobs.Service
	store *mem.Store
	stop  func()
}

// simulate runs test in a cluster with one job, which has the settings and is due every ten minutes.
func simulate(t *testing.T, settings string, test func(c *cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{
			t: t, mem: mem.New(), began: time.Now(), nodes: map[string]*node{}, offline: map[string]bool{},
			duration: map[string]time.Duration{}, tasks: map[string]model.Task{},
		}
		c.store = c.mem.Open("test")
		c.put(state.StorageCfgKey, "dir: local\n\tpath /b\n\tcontent backup\n\tprune-backups keep-last=2\n")
		c.put(backupjobs.JobsKey,
			"vzdump: broken\nx\n\nvzdump: j\n\tschedule */10 UTC\n\t"+strings.ReplaceAll(settings, "; ", "\n\t")+"\n")
		for id, owner := range map[model.VMID]string{100: "n1", 101: "n2", 102: "n2"} {
			c.put(model.GuestConfigKey(owner, id), "memory: 64\n")
		}
		for _, name := range []string{"n1", "n2", "n3"} {
			c.put(model.NodePrefix+name, string(state.MustJSON(model.Node{Name: name})))
			c.start(name)
			time.Sleep(1100 * time.Millisecond) // so that n1 becomes the planner
		}
		test(c)
	})
}

func (c *cluster) put(key, value string) {
	testutil.Must(c.t, state.EditRecord(c.t.Context(), c.store, "put", key, func([]byte) ([]byte, error) {
		return []byte(value), nil
	}))
}

func (c *cluster) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *cluster) start(name string) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var wg sync.WaitGroup
	n, log := &node{store: c.mem.Open(name)}, slog.New(slog.DiscardHandler)
	users, _ := access.Parse([]byte("pool:web::100,101::\n"))
	m := storecache.New(n.store, log, nil)
	n.Service = backupjobs.New(backupjobs.Deps{
		Node: name, Log: log, Store: n.store, Cache: m, Quorate: func() bool { return true },
		Online: func(node string) (online bool) { c.locked(func() { online = !c.offline[node] }); return online },
		Users:  func() (*access.Database, error) { return &access.Database{Config: users}, nil },
		Task: func(_ context.Context, upid string) (t model.Task, err error) {
			if c.locked(func() { t = c.tasks[upid] }); t.UPID == "" {
				err = model.ErrNotFound
			}
			return t, err
		},
		Start: func(reqCtx context.Context, o vzdump.Options) (string, error) {
			upid, duration, fails := c.begin(name, api.UserOf(reqCtx), o)
			wg.Go(func() {
				status := "interrupted"
				if wait.Sleep(ctx, duration) {
					status = "OK"
					n.Notify(ctx, o, upid,
						[]vzdump.Outcome{{VMID: 100, Error: map[bool]string{true: "disk full"}[fails]}}, nil)
				}
				c.locked(func() { c.tasks[upid] = model.Task{UPID: upid, End: 1, ExitStatus: status} })
			})
			return upid, nil
		},
		Post: func(_ context.Context, n notify.Notification) error {
			c.locked(func() { c.posted = append(c.posted, n.Fields["hostname"]+" "+n.Severity) })
			return nil
		},
	})
	wg.Go(func() { m.Run(ctx) })
	<-m.Loaded()
	wg.Go(func() { n.Run(ctx) })
	n.stop = func() { cancel(); wg.Wait() }
	c.t.Cleanup(n.stop)
	c.locked(func() { c.nodes[name], c.offline[name] = n, false })
}

func (c *cluster) begin(node, user string, o vzdump.Options) (upid string, duration time.Duration, fails bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if o.JobID != "j" || o.Prune != "keep-last=2" {
		c.t.Errorf("the options are %+v", o)
	}
	upid = fmt.Sprintf("UPID:%s:%d:%s", node, len(c.tasks), user)
	c.tasks[upid] = model.Task{UPID: upid}
	minute := int(time.Since(c.began).Minutes())
	c.runs = append(c.runs,
		fmt.Sprintf("%d %s %v%s", minute, node, o.VMIDs, map[bool]string{true: " config"}[o.Cluster]))
	return upid, c.duration[node] + 30*time.Second, c.failing == node
}

func (c *cluster) stop(name string) {
	c.nodes[name].stop()
	c.locked(func() { c.offline[name] = true })
}

// until advances the clock to a few seconds after the minute.
func (c *cluster) until(minute int) {
	time.Sleep(time.Until(c.began.Add(time.Duration(minute)*time.Minute + 5*time.Second)))
	synctest.Wait()
}

func (c *cluster) job() api.BackupJob { return testutil.Value(c.nodes["n3"].BackupJobs())(c.t)[1] }

// expect checks the runs and the notifications since the last call, and the start of the job's status.
func (c *cluster) expect(runs, posted, status string) {
	c.t.Helper()
	if got := c.job().LastStatus; !strings.HasPrefix(got, status) {
		c.t.Errorf("the status is %q, want %q", got, status)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	slices.Sort(c.runs)
	slices.Sort(c.posted)
	if got := strings.Join(c.runs, ", "); got != runs {
		c.t.Errorf("the runs are %q, want %q", got, runs)
	}
	if got := strings.Join(c.posted, ", "); got != posted {
		c.t.Errorf("the notifications are %q, want %q", got, posted)
	}
	c.runs, c.posted = nil, nil
}

func TestEachNodeBacksUpItsGuestsOnceAcrossRestarts(t *testing.T) {
	simulate(t, "pool web", func(c *cluster) {
		c.until(10)
		c.expect("10 n1 [100] config, 10 n2 [101]", "", "running")
		c.until(11)
		c.expect("", "n1 info, n2 info", "OK")
		for _, name := range []string{"n1", "n2", "n3"} {
			c.stop(name)
			c.start(name)
		}
		c.until(19)
		c.expect("", "", "OK")
		at := func(minute int64) int64 { return c.began.Unix() + 60*minute }
		if j := c.job(); j.LastRun != at(10) || j.LastSuccess != at(10) || j.NextRun != at(20) {
			c.t.Errorf("got %+v", j)
		}
	})
}

func TestAJobIsRestrictedToItsNode(t *testing.T) {
	simulate(t, "exclude 102; node n2; mailnotification failure", func(c *cluster) {
		c.until(11)
		c.expect("10 n2 [101] config", "", "OK")
		c.locked(func() { c.failing = "n2" })
		c.until(21)
		c.expect("20 n2 [101] config", "n2 error", "node n2: guest 100: disk full")
		got := c.nodes["n1"].Complaints()
		if len(got) != 2 || got[0].Code != doctor.BackupsIgnored || got[1].Code != doctor.BackupFails {
			c.t.Errorf("the findings are %+v", got)
		}
		if j := c.job(); j.LastSuccess != j.LastRun-600 {
			c.t.Errorf("got %+v", j)
		}
	})
}

func TestAMissingGuestAndAnOfflineNodeAreReported(t *testing.T) {
	simulate(t, "vmid 100,101,999", func(c *cluster) {
		c.stop("n3")
		c.stop("n1") // the planner
		c.until(1)
		c.start("n3")
		c.until(12)
		c.expect("10 n2 [101] config", "n1 error, n2 error, n2 info",
			"guest 999 does not exist; remove it from the job; node n1: the node is offline, "+
				"and did not back up guest 100")
		c.start("n1")
		c.until(19)
		c.expect("", "", "guest 999")
	})
}

func TestANodeOfAnEarlierReleaseIsReported(t *testing.T) {
	simulate(t, "pool web", func(c *cluster) {
		c.nodes["n2"].stop() // it stays online
		c.until(12)
		c.expect("10 n1 [100] config", "n1 info, n2 error", "node n2: the node did not start the backup of guest 101")
	})
}

func TestRepeatMissedRunsWhenTheNodeReturns(t *testing.T) {
	simulate(t, "pool web; repeat-missed 1", func(c *cluster) {
		c.stop("n2")
		c.until(17)
		c.expect("10 n1 [100] config", "n1 info, n2 error", "node n2: the node is offline")
		c.start("n2")
		c.until(19)
		c.expect("17 n2 [101]", "n2 info", "OK")
	})
}

func TestNothingRunsWithoutQuorumAndTheMissedRunIsReported(t *testing.T) {
	simulate(t, "pool web", func(c *cluster) {
		for _, quorum := range []bool{false, true} {
			for _, n := range c.nodes {
				n.store.SetQuorum(quorum)
			}
			c.until(map[bool]int{false: 16, true: 19}[quorum])
		}
		c.expect("", "n1 error", "the run at ")
	})
}

func TestANodeThatIsStillRunningAJobDoesNotStartItAgain(t *testing.T) {
	simulate(t, "all 1", func(c *cluster) {
		c.locked(func() { c.duration["n2"] = 12 * time.Minute })
		c.until(21)
		c.expect("10 n1 [100] config, 10 n2 [101 102], 20 n1 [100] config", "n1 error, n1 info, n1 info", "running")
		if _, err := c.nodes["n3"].RunBackupJob(c.t.Context(), "j"); !errors.Is(err, model.ErrBusy) {
			c.t.Errorf("a manual run: %v", err)
		}
		c.until(29)
		c.expect("", "n2 info", "node n2 skipped this run")
		if j := c.job(); j.LastSuccess != 0 {
			c.t.Errorf("got %+v", j)
		}
	})
}

func TestAnInterruptedRunIsReportedAndNotRepeated(t *testing.T) {
	simulate(t, "pool web; repeat-missed 1", func(c *cluster) {
		c.until(10)
		c.stop("n2")
		c.start("n2")
		c.until(19)
		c.expect("10 n1 [100] config, 10 n2 [101]", "n1 info, n2 error", "node n2: interrupted")
	})
}

func TestADisabledJobRunsOnlyOnRequest(t *testing.T) {
	simulate(t, "pool web; enabled 0", func(c *cluster) {
		c.stop("n2")
		c.until(11)
		tasks := testutil.Value(c.nodes["n3"].RunBackupJob(api.WithUser(c.t.Context(), "joe@pve"), "j"))(c.t)
		want := []api.BackupJobTask{
			{Node: "n1", UPID: "UPID:n1:0:joe@pve"},
			{Node: "n2", Error: "the node is offline, and did not back up guest 101"},
		}
		if !slices.Equal(tasks, want) {
			c.t.Errorf("got %+v", tasks)
		}
		c.until(13)
		c.expect("11 n1 [100] config", "n1 info, n2 error", "node n2: the node is offline")
	})
}

func TestAJobWhoseStorageIsMissingFails(t *testing.T) {
	simulate(t, "all 1; storage gone", func(c *cluster) {
		c.until(11)
		c.expect("", "n1 error", "the job cannot run: storage: there is no storage 'gone'")
	})
}

func TestTheRecordsOfARemovedJobAreDeleted(t *testing.T) {
	simulate(t, "vmid 101", func(c *cluster) {
		c.until(10)
		testutil.Must(c.t, c.nodes["n1"].RemoveGuest(c.t.Context(), 101))
		c.until(12)
		left, _, err := c.store.List(c.t.Context(), model.BackupJobPrefix, store.Linearizable)
		if err != nil || len(left) != 1 || !strings.HasSuffix(left[0].Key, "/broken") {
			c.t.Errorf("got %+v, %v", left, err)
		}
	})
}

func TestNodesThatSeeEachOtherAsOfflineRunAJobOnce(t *testing.T) {
	simulate(t, "pool web", func(c *cluster) {
		c.locked(func() { c.offline = map[string]bool{"n1": true, "n2": true, "n3": true} })
		c.until(1)
		before := c.mem.Revision()
		if c.until(9); c.mem.Revision() != before {
			c.t.Error("the nodes compete for the plan")
		}
		c.until(11)
		c.locked(func() {
			if runs := strings.Join(c.runs, ", "); strings.Count(runs, "[100]") != 1 ||
				strings.Count(runs, "[101]") != 1 {
				c.t.Errorf("the runs are %q", runs)
			}
		})
	})
}
