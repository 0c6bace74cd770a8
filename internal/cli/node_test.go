package cli_test

import (
	"context"
	"fmt"
	"net/http/httptest"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/golden"
	"sauh.dev/sauh/internal/vm/qemu"
)

type nodeKey struct{}

// Each script in testdata/node has a real node. $WEBHOOK is the URL of a server that accepts notifications.
func TestCommandsOnANode(t *testing.T) {
	webhook := httptest.NewServer(&notifytest.Webhook{})
	t.Cleanup(webhook.Close)
	testscript.Run(t, testscript.Params{
		Dir: "testdata/node", UpdateScripts: golden.Updating(), RequireExplicitExec: true,
		Setup: func(env *testscript.Env) error {
			n := demotest.New(env.T().(testing.TB))
			env.Values[nodeKey{}] = n
			env.Setenv("WEBHOOK", webhook.URL)
			env.Setenv("DIR", n.Dir)
			return setup(env, n.Fake, n.Backend)
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"fake": fakeCommand, "node": nodeCommand},
	})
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
func nodeCommand(ts *testscript.TestScript, _ bool, args []string) {
	n := ts.Value(nodeKey{}).(*demotest.Node)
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
	default:
		ts.Fatalf("node %s?", args[0])
	}
}

// repositoryEngine lists a repository without opening it, which would derive a key each time.
type repositoryEngine struct{ backup.Engine }

func (repositoryEngine) Init(context.Context, backup.Location) error { return nil }

func (e repositoryEngine) List(ctx context.Context, at backup.Location) ([]backup.Info, error) {
	if at.Repository == nil {
		return e.Engine.List(ctx, at)
	}
	return []backup.Info{{
		Name: "backup/ct/200/a", Type: backup.Container, VMID: 200, Time: time.Unix(apitest.Start-86400, 0),
		Format: "kopia-ct", Size: 1 << 30,
	}}, nil
}
