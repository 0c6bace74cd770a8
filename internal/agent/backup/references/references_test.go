package references_test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

// fixture is n1 of three nodes, with a backup of guest 100, to which every kind of setting refers.
type fixture struct {
	*demotest.Node
	t      *testing.T
	volume string
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Node: demotest.New(t), t: t}
	f.NeedQEMU()
	f.Delete(model.GuestConfigKey("n2", 102))
	for _, name := range []string{"n1", "n2", "n3"} {
		node := testutil.Value(f.Member.Roster.Node(name))(t)
		node.MemoryMiB, node.CPUs = 8192, 4
		f.Put(model.NodePrefix+name, string(state.MustJSON(node)))
		if name != "n1" {
			f.Put(model.LivePrefix+name, string(state.MustJSON(model.Live{BootID: "b", Epoch: 1, Seq: 1})))
		}
	}
	f.Member.ReplicaSetup.FreeSpace = func(context.Context, string, string) (int64, error) { return 1 << 40, nil }
	f.run("sauh net create priv")
	f.Put(model.GuestConfigKey("n1", 100), "memory: 64\nname: web\nnet0: virtio=BC:24:11:00:00:01,bridge=priv\n"+
		"virtio0: "+f.Allocate("nas", 100)+",size=1M\n")
	for _, id := range []model.VMID{101, 102} {
		f.Put(model.GuestConfigKey("n1", id),
			fmt.Sprintf("memory: 64\nnet0: virtio=BC:24:11:00:01:%d,bridge=priv\n", id-90))
	}
	f.run(`
sauh pool create shop
sauh pool add shop --guests 100
sauh net forward add 100 22 --port 22100 --source 203.0.113.0/24
sauh net forward add 100 80 --port 8080
sauh ha add 101 --state stopped
sauh ha add 102 --state stopped
sauh ha add 100 --state stopped --max-restart 3 --after vm:101 --comment 'the shop: 100%'
sauh ha rules add node-affinity alone --resources vm:100 --nodes n1,n2,n3 --comment 'near: 100%'
sauh ha rules add resource-affinity apart --resources vm:101,vm:102,vm:100 --affinity negative
sauh backup job create own --vmid 100 --schedule 2060-01-01 --storage local --keep-last 3
sauh backup job create both --vmid 101,100 --schedule 2060-01-01 --storage local
sauh backup job create rest --exclude 100 --schedule 2060-01-01 --storage local
`)
	f.backUp()
	return f
}

func (f *fixture) backUp() {
	f.run("sauh backup create 100 --storage local --compress none")
	archives := testutil.Value(filepath.Glob(filepath.Join(f.Dir, "local", "dump", "*.vma")))(f.t)
	f.volume = "local:backup/" + filepath.Base(slices.Max(archives))
}

func (f *fixture) run(table string) {
	f.t.Helper()
	clitest.Run(f.t, f.Member.Backend, strings.ReplaceAll(table, "VOLUME", f.volume))
	f.Sync()
}

// settings returns everything that is recorded of a guest, as if it had the ID 100.
func (f *fixture) settings(id model.VMID) []string {
	file := string(testutil.Value(f.Member.References.Record(id))(f.t))
	for _, before := range []string{`"vmid":`, `"vmid":"`, `"vm:`} {
		file = strings.ReplaceAll(file, before+id.String(), before+"100")
	}
	lines := strings.Split(file, `{"type":`)[1:]
	slices.Sort(lines)
	for i := range lines {
		lines[i] = strings.TrimRight(lines[i], "}],")
	}
	return lines
}

func (f *fixture) want(id model.VMID, types string) {
	f.t.Helper()
	var got []string
	for _, r := range testutil.Value(f.Member.References.References(id))(f.t) {
		got = append(got, strings.TrimSuffix(string(r.Type)+":"+r.ID, ":"))
	}
	if text := strings.Join(got, " "); text != types {
		f.t.Errorf("guest %s has %q, want %q", id, text, types)
	}
}

func TestADestroyedGuestIsRestoredWithItsSettings(t *testing.T) {
	f := newFixture(t)
	before := f.settings(100)
	f.run(`sauh vm destroy 100 --purge => removed with the guest: .*pool shop, .*tcp/8080, .*job own \(which has no`)
	f.want(100, "")
	for _, id := range []model.VMID{100, 200} {
		f.run(fmt.Sprintf("sauh backup restore VOLUME %d => \\Aguest %[1]d restored", id))
		if diff := cmp.Diff(before, f.settings(id)); diff != "" || len(before) != 9 {
			t.Errorf("guest %d has %d settings:\n%s", id, len(before), diff)
		}
		f.run(fmt.Sprintf("sauh vm destroy %d --purge\nsauh vm create %[1]d", id)) // another guest gets the ID
	}
	f.run("sauh backup restore VOLUME 300 --guest-only => only the guest was requested; not restored: .*HA resource")
	f.want(300, "")
	f.want(100, "")
}

func TestRestoreAsCopyOrOverwriteKeepsClusterSettings(t *testing.T) {
	f := newFixture(t)
	before := f.settings(100)
	f.run("sauh backup restore VOLUME 200 --unique => guest 100 still exists, so this is a copy; .*tcp/22100")
	f.want(200, "")
	if diff := cmp.Diff(before, f.settings(100)); diff != "" {
		t.Error(diff)
	}
	f.run(`
sauh net forward remove 8080
sauh backup restore VOLUME --force => keeps its current settings; not restored: the port forward tcp/8080$`)
}

func TestUnrestorableSettingsAreReported(t *testing.T) {
	f := newFixture(t)
	f.run(`
sauh vm destroy 100 --purge
sauh net forward add 101 443 --port 8080
sauh backup job remove both
sauh backup job set rest --vmid 102
sauh ha remove 101
sauh pool remove shop`)
	f.Put(generation.Key, string(state.MustJSON(generation.Generation{Number: 1})))
	jobs := f.Get(backupjobs.JobsKey)
	f.run("sauh backup restore VOLUME => pool shop.*tcp/8080: the port is now forwarded.*job own.*recovered or " +
		"restored.*job both: it no longer exists.*job rest: the job now selects.*no longer starts after vm:101.*rule " +
		"apart: it no")
	f.want(100, "forward:tcp/22100 ha ha-rule:alone")
	f.want(101, "forward:tcp/8080")
	if got := f.Get(backupjobs.JobsKey); got != jobs {
		t.Errorf("the jobs have changed:\n%s", got)
	}
}

func TestRestoreRespectsTheCallersPrivileges(t *testing.T) {
	f := newFixture(t)
	f.run(`
sauh vm destroy 100 --purge
sauh user add joe@pve
sauh user add ann@pve
sauh acl add /pool/shop joe@pve PVEVMAdmin
sauh acl add /sdn joe@pve PVESDNUser
sauh acl add /vms ann@pve PVEVMAdmin
sauh user add eve@pve`)
	for user, want := range map[string]string{
		"joe@pve": "pool:shop forward:tcp/22100 ha", "ann@pve": "ha", "eve@pve": "",
	} {
		privileges := testutil.Value(f.Member.Accounts.AccessDB())(t).Privileges(user)
		r := api.GuestRestoreRequest{Kind: model.VM, VMID: 100, Archive: f.volume, Caller: privileges}
		upid, err := f.Member.Restores.RestoreBackup(t.Context(), r)
		testutil.Must(t, f.Run(upid, err))
		warning := "its HA resource has default settings.*after, comment, max_restart"
		if want == "" {
			warning = "not restored: its HA resource: Permission check failed.*ask an administrator"
		}
		f.run("sauh task log " + upid + " => " + warning)
		f.want(100, want)
		if resources := f.Get(state.HAResourcesKey); strings.Contains(resources, "the shop") {
			t.Errorf("%s has restored HA settings:\n%s", user, resources)
		}
		f.run("sauh vm destroy 100 --purge")
	}
}

func TestRestoredGuestDoesNotRejoinPoolWithNewOwners(t *testing.T) {
	f := newFixture(t)
	const admit = "sauh user add joe@pve\nsauh acl add /pool/shop joe@pve PVEVMAdmin\n"
	f.run(admit + "sauh group add teachers\nsauh acl add /pool/shop @teachers PVEVMAdmin")
	f.backUp()
	f.run("sauh vm destroy 100 --purge\nsauh user remove joe@pve\n" + admit +
		"sauh backup restore VOLUME => pool shop: the pool now belongs to other users")
	if pool := testutil.Value(f.Member.Accounts.AccessDB())(t).PoolOf(100); pool != "" {
		t.Errorf("the guest is in pool %s", pool)
	}
}

func TestRestoreInAnotherClusterSkipsNameBasedSettings(t *testing.T) {
	f := newFixture(t)
	f.run("sauh vm destroy 100 --purge")
	f.Member.References.Cluster = "another"
	f.run("sauh backup restore VOLUME => pool shop: the backup is from another cluster.*tcp/8080: the backup is from")
	f.want(100, "forward:tcp/22100 ha")
}

func TestRestoreKeepsGuestExcludedFromPoolBackupJob(t *testing.T) {
	f := newFixture(t)
	f.run("sauh backup job remove rest\nsauh backup job create rest --pool shop --schedule 2060-01-01 --storage local")
	f.Put(backupjobs.JobsKey,
		strings.Replace(f.Get(backupjobs.JobsKey), "pool shop\n", "pool shop\n\texclude 100\n", 1))
	f.backUp()
	before := f.settings(100)
	f.run("sauh vm destroy 100 --purge\nsauh backup restore VOLUME")
	if diff := cmp.Diff(before, f.settings(100)); diff != "" {
		t.Error(diff)
	}
}

func TestRestoreWarnsIfBackupJobRunsOnAnotherNode(t *testing.T) {
	f := newFixture(t)
	f.run(`
sauh vm destroy 100 --purge
sauh backup job set both --node n2
sauh backup restore VOLUME => backup job both skips the guest, because it runs only on node n2`)
}

func TestRestoreByRootRejectsTamperedSettingsRecord(t *testing.T) {
	f := newFixture(t)
	record := string(testutil.Value(f.Member.References.Record(100))(t))
	f.run("sauh vm destroy 100 --purge\nsauh backup restore VOLUME --guest-only")
	for _, tc := range []struct{ old, edited, want string }{
		{`"vmid":"100"`, `"vmid":"100","script":"/bin/true"`, "a backup cannot set the option script"},
		{`"port":22100`, `"port":443`, "tcp/22100 has another port"},
		{`"resources":"vm:100"`, `"resources":"vm:100,vm:101"`, "HA rule alone is about other guests"},
		{`"after":"vm:101"`, `"after":"vm:101\nTASK OK"`, "has control characters"},
		{`"references":[`, `"references":[{"type":"pool","id":"other"},`, "several pools"},
		{`"id":"own"`, `"id":"a/b"`, "its name is invalid"},
	} {
		var log string
		file := strings.Replace(record, tc.old, tc.edited, 1)
		p := f.Member.References.Plan(api.GuestRestoreRequest{Kind: model.VM, VMID: 100}, []byte(file), false)
		p.Apply(t.Context(), false, func(format string, args ...any) { log += fmt.Sprintf(format, args...) })
		if !strings.Contains(log, tc.want) {
			t.Errorf("%s: %q lacks %q", tc.edited, log, tc.want)
		}
	}
	if jobs := f.Get(backupjobs.JobsKey); strings.Contains(jobs, "script") || strings.Contains(jobs, "a/b") {
		t.Errorf("the jobs are:\n%s", jobs)
	}
}

func TestAnHAResourceOnLocalDisksGetsANewOrItsFormerReplicationJob(t *testing.T) {
	f := newFixture(t)
	f.run(`
sauh vm destroy 100 --purge
sauh backup restore VOLUME --storage tank => cannot fail over until job 100-0`)
	f.Put(state.ReplicationCfgKey, "local: 100-4\n\ttarget n9\n\tschedule */5\n\tmax-loss 600\n\tsource n2\n")
	f.backUp()
	f.run("sauh vm destroy 100 --purge")
	f.Put(state.ReplicationCfgKey, "")
	f.run("sauh backup restore VOLUME 200 => cannot fail over until job 200-0")
	got := strings.Join(strings.Fields(f.Get(state.ReplicationCfgKey)), " ")
	if want := "local: 200-0 max-loss 600 schedule */5 target n2"; got != want || !f.Member.Resources.IsManaged(200) {
		t.Errorf("got %q, want %q and an HA resource", got, want)
	}
}

func TestAnInvalidRecordRestoresNothing(t *testing.T) {
	n := agenttest.NewNode(t)
	const twoLines = `{"references":[{"type":"pool","id":"a\nb"}]}`
	for _, file := range []string{"{", twoLines, strings.Repeat(" ", 1<<16) + "{}"} {
		var log string
		p := n.Member.References.Plan(api.GuestRestoreRequest{VMID: 100}, []byte(file), false)
		p.Apply(t.Context(), false, func(format string, args ...any) { log += fmt.Sprintf(format, args...) })
		if !strings.HasPrefix(log, "WARN: the backup's record") || strings.Contains(log, "\n") || p.Pool(nil) != "" {
			t.Errorf("%.50s: %q", file, log)
		}
	}
}
