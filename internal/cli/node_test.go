package cli_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
)

type nodeKey struct{}

// scriptNode serves the API of a node whose backend a script can change between two commands.
type scriptNode struct {
	*demotest.Node
	agent   *qgatest.Agent
	reports *demotest.HAReports

	mu      sync.Mutex
	handler http.Handler // nil after a change of the backend
}

func (n *scriptNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	if n.handler == nil {
		n.handler = server.New(n.Backend, server.Options{})
	}
	handler := n.handler
	n.mu.Unlock()
	handler.ServeHTTP(w, r)
}

// nodeCommand prepares or inspects the node:
//
//	put PATH FILE     writes a file of the cluster's configuration
//	get PATH          prints one
//	record KEY FILE   writes a record of the store
//	file NAME SIZE    creates a file below $DIR
//	archive NAME LINE...   creates a backup on nas that can be restored
//	backups           creates backups on nas that can be listed
//	repository        adds the storage vault, with a backup of container 200
//	scheduler         starts to run backup jobs
//	running VMID KEY=VALUE...   lets a VM run with these cloud-init settings
//	settle            waits for all tasks
//	calls             prints the recorded requests
//	mask              prints the last output again, without what differs between two runs
//	task              waits for a task to exist, and sets $TASK to the newest
//	fail METHOD [KIND TEXT]   lets a recorded method fail, or work again
//
// Other commands are those of [scriptNode.prepare].
func nodeCommand(ts *testscript.TestScript, _ bool, args []string) {
	n := ts.Value(nodeKey{}).(*scriptNode)
	switch args[0] {
	case "put":
		n.Put(model.ConfigPrefix+args[1], ts.ReadFile(args[2]))
	case "get":
		fmt.Fprint(ts.Stdout(), n.Get(model.ConfigPrefix+args[1]))
	case "record":
		n.Put(args[1], ts.ReadFile(args[2]))
	case "file":
		n.AddFile(args[1], testutil.Value(strconv.ParseInt(args[2], 10, 64))(n.T))
	case "archive":
		n.AddArchive(args[1], args[2:]...)
	case "backups":
		n.AddBackups()
	case "repository":
		n.Member.BackupEngine = repositoryEngine{n.Member.BackupEngine}
		params := map[string]string{"type": "kopia", "path": filepath.Join(n.Dir, "vault"), "password": "secret"}
		ts.Check(n.Backend.Storages.AddStorage(n.T.Context(), "vault", params))
		n.Sync()
	case "scheduler":
		n.RunBackupJobs()
	case "running":
		spec := qemu.Spec{VMID: testutil.Value(model.ParseVMID(args[1]))(n.T), CloudInit: map[string]string{}}
		for _, setting := range args[2:] {
			key, value, _ := strings.Cut(setting, "=")
			spec.CloudInit[key] = value
		}
		n.AddRunningVM(spec)
	case "settle":
		n.Settle()
	case "calls":
		fmt.Fprintln(ts.Stdout(), n.Mask(strings.Join(n.Calls(), "\n")))
	case "mask":
		fmt.Fprint(ts.Stdout(), n.Mask(ts.ReadFile("stdout")))
	case "task":
		var tasks []model.Task
		testutil.Eventually(n.T, "a task exists", func() bool {
			tasks = testutil.Value(n.Agent.Tasks.ListTasks(n.T.Context()))(n.T)
			return len(tasks) > 0
		})
		ts.Setenv("TASK", tasks[0].UPID)
	case "fail":
		n.Fail(args[1], nil)
		if len(args) > 2 {
			n.Fail(args[1], model.Errorf(api.ErrorOfKind(args[2]), "%s", args[3]))
		}
	default:
		n.prepare(ts, args[0], args[1:])
		n.mu.Lock()
		defer n.mu.Unlock()
		n.handler = nil
	}
}

// prepare calls the method of the node that has a similar name.
func (n *scriptNode) prepare(ts *testscript.TestScript, command string, args []string) {
	id := func() model.VMID { return testutil.Value(model.ParseVMID(args[0]))(n.T) }
	switch command {
	case "qemu":
		n.NeedQEMU()
	case "disk":
		n.AddDisk()
	case "boot":
		n.agent = n.Boot(id())
	case "stop":
		n.Stop(id())
	case "container":
		n.BootContainer()
	case "agent": // COMMAND JSON: the response of the guest agent
		n.agent.Handle(args[0], func(json.RawMessage) (any, error) { return json.RawMessage(args[1]), nil })
	case "member":
		n.StartMember(args[0], server.Options{})
	case "online":
		for _, name := range args {
			n.SetOnline(name)
		}
	case "delete": // KEY...
		for _, key := range args {
			n.Delete(key)
		}
	case "alone":
		for _, key := range []string{
			model.GuestConfigKey("n2", 102), model.NodePrefix + "n2", model.NodePrefix + "n3",
		} {
			n.Delete(key)
		}
	case "removable": // a lease that the removal had to wait for would last an hour
		n.Member.Removal.TakeoverDelay = 0
	case "noquorum":
		n.Store.SetQuorate(false)
	case "plan": // [off]
		n.PlanOnly = len(args) == 0
	case "healthy":
		n.CephHealthy.Store(true)
	case "images":
		ts.Setenv("SITE", n.AddImageSources().URL)
	case "repositories":
		n.Backend.Storages = repositories{n.Backend.Storages, n.Node}
	case "launcher":
		n.Backend.Launcher = launcher{n.Backend.Launcher, n.Node}
	case "replication":
		n.AddReplication()
	case "synchronous":
		n.ShowJobs(demotest.SynchronousJobs()...)
	case "progress":
		n.ShowProgress()
	case "stall":
		n.StallMigrations()
	case "events":
		n.EndEvents()
	case "certificate":
		chain, key := n.CustomCertificate()
		ts.Setenv("CHAIN", chain)
		ts.Setenv("KEY", key)
	case "bmc":
		_, section := n.StartBMC("n2-bmc", &agenttest.Machine{}, "")
		fields := strings.Fields(section)
		ts.Setenv("BMC", fields[slices.Index(fields, "address")+1])
		ts.Setenv("FINGERPRINT", fields[slices.Index(fields, "fingerprint")+1])
	case "alarm":
		n.SetAlarm(args[0], args[1])
	case "history":
		n.reports = n.ShowHAHistory()
	case "ha": // STATUS [PLAN]: JSON with the fields to change in the reports of "history"
		n.reports.Change(func(s *api.HAStatus, p *api.HAPlan) {
			ts.Check(json.Unmarshal([]byte(args[0]), s))
			if len(args) > 1 {
				ts.Check(json.Unmarshal([]byte(args[1]), p))
			}
		})
	default:
		ts.Fatalf("node %s?", command)
	}
}

// launcher resolves the image, places the guest and checks permissions like the real node, but does not wait for the
// guest, which has no operating system.
type launcher struct {
	api.Launcher
	n *demotest.Node
}

func (r launcher) Launch(ctx context.Context, l api.Launch) (string, error) {
	r.n.Record("Launch", "%s ha=%v full=%v wait=%v %v", l.Guest.VMID, l.Guest.HAManaged, l.Full, l.Wait, l.Guest.Params)
	return r.n.Backend.TaskRunner.RunTask(ctx, "launch", func(_ context.Context, logf func(string, ...any)) error {
		defer l.Done()
		logf("%sstarting", api.LaunchStepPrefix)
		switch l.Guest.Params["name"] {
		case "large":
			return errors.New("out of memory")
		case "interrupted":
			return errors.New("interrupted: the agent was restarted")
		}
		logf("%sssh %s@192.0.2.10", api.LaunchLoginPrefix, l.User)
		return nil
	})
}

// repositoryEngine lists a repository without opening it, which would derive a key each time.
type repositoryEngine struct{ backup.Engine }

func (repositoryEngine) Init(context.Context, backup.Location) error { return nil }

func (e repositoryEngine) List(ctx context.Context, at backup.Location) ([]backup.Info, error) {
	if at.Repository == nil {
		return e.Engine.List(ctx, at)
	}
	return []backup.Info{{
		Name: "backup/ct/200/a", Type: backup.Container, VMID: 200, Time: time.Unix(demotest.Start-86400, 0),
		Format: "kopia-ct", Size: 1 << 30,
	}}, nil
}

// repositories records the secrets of storages. A real node would connect to the repository and never return them.
type repositories struct {
	api.Storages
	n *demotest.Node
}

func (r repositories) AddStorage(_ context.Context, name string, params map[string]string) error {
	r.n.Record("Storages.AddStorage", "%s %q", name, params)
	return nil
}

func (r repositories) ChangeStorage(_ context.Context, name string, c api.StorageChange) error {
	r.n.Record("Storages.ChangeStorage", "%s %q", name, c.Set)
	return nil
}
