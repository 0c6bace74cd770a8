package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

func TestBackupJobEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddBackups()
	n.Put(state.UserCfgKey, "pool:web::100::\n")
	n.Put(model.GuestConfigKey("n1", 100), "name: web\nscsi0: tank:vm-100-disk-0\nscsi1: tank:scratch,backup=0\n")
	n.Put(backupjobs.JobsKey, "vzdump: failing\n\tschedule 2060-01-01\n\tvmid 101\n\tstorage gone\n")
	n.Put(model.BackupJobPrefix+"plan/failing", string(state.MustJSON(vzdump.Plan{
		Start: demotest.Start, LastSuccess: demotest.Start - 86400,
		Problems: []string{"node n2: guest 101: no space left on device"},
	})))
	n.RunBackupJobs()
	transcript(t, "backupjobs", n, `
POST /cluster/backup id=nightly&schedule=2060-01-01 21:00&storage=nas&vmid=100,999&prune-backups=keep-last=3,keep-daily=7&fleecing=1,storage=tank&exclude-path=/a&exclude-path=/b&bwlimit=100&compress=0&comment=100%25
POST /cluster/backup id=nightly&schedule=2060-01-01 21:00&all=1
POST /cluster/backup id=old&starttime=2:30&dow=mon,fri&pool=web&enabled=0
POST /cluster/backup id=bad&starttime=2:30&schedule=daily&all=1
POST /cluster/backup id=bad&all=1
POST /cluster/backup id=bad&schedule=daily
POST /cluster/backup id=bad&schedule=daily&pool=none
POST /cluster/backup id=bad&schedule=daily&all=1&storage=tank
POST /cluster/backup id=bad&schedule=daily&all=1&node=n9
POST /cluster/backup id=bad&schedule=daily&all=1&compress=xz
GET /cluster/backup
GET /cluster/backup/nightly/included_volumes
GET /cluster/backup-info
GET /cluster/backup-info/not-backed-up
PUT /cluster/backup/nightly exclude=100
PUT /cluster/backup/nightly all=1&exclude=100&delete=fleecing,exclude-path,comment,mode
PUT /cluster/backup/nightly delete=color
PUT /cluster/backup/nightly delete=schedule
PUT /cluster/backup/failing enabled=0
GET /cluster/backup/nightly
GET /cluster/backup-info/not-backed-up
POST /sauh/backup/nightly/run
DELETE /cluster/backup/nightly
GET /cluster/backup/nightly
DELETE /cluster/backup/nightly
GET /nodes/n1/vzdump/defaults?storage=nas
GET /nodes/n1/vzdump/defaults?storage=gone
POST /sauh/nodes/n1/backup/extract volume=nas:backup/`+demotest.ClusterBackup)
}

func TestBackupOptionsNeedTheirPermissions(t *testing.T) {
	srv, n := nodeWithUsers(t, `role:Jobs:Sys.Modify,Sys.Audit:
user:joe@pve:1:
token:joe@pve!all:0:0:
acl:1:/:joe@pve:Jobs:
acl:1:/storage/nas:joe@pve:PVEDatastoreAdmin:
user:ann@pve:1:
token:ann@pve!all:0:0:
acl:1:/vms/100:ann@pve:PVEVMUser:
acl:1:/storage/nas:ann@pve:PVEDatastoreUser:
pool:web::100::
`)
	n.RunBackupJobs()
	const job = "\n\tschedule 2060-01-01\n\tall 1\n"
	const stored = "vzdump: own" + job + "\tstorage nas\n\tscript /hook\n\nvzdump: other" + job +
		"\nvzdump: dir" + job + "\tdumpdir /d\n"
	const create, run = "POST /cluster/backup id=new&schedule=2060-01-01&all=1&", "POST /nodes/n1/vzdump vmid=100&"
	for _, c := range [][3]string{
		{"joe", create + "storage=nas&bwlimit=1", "200"},
		{"joe", create + "mode=stop", "(/storage/local, Datastore.Allocate)"},
		{"joe", create + "storage=nas&script=/x", "only root@pam"},
		{"joe", create + "dumpdir=/x", "only root@pam"},
		{"joe", create + "storage=nas&pool=web", "(/pool/web, VM.Backup)"},
		{"joe", create + "storage=nas&fleecing=storage=tank", "(/storage/tank, Datastore.AllocateSpace)"},
		{"joe", "PUT /cluster/backup/own mode=stop", "200"},
		{"joe", "PUT /cluster/backup/own delete=script", "only root@pam"},
		{"joe", "PUT /cluster/backup/own delete=storage", "(/storage/local, Datastore.Allocate)"},
		{"joe", "PUT /cluster/backup/other storage=nas", "(/storage/local, Datastore.Allocate)"},
		{"joe", "PUT /cluster/backup/dir enabled=0", "only root@pam"},
		{"joe", "POST /sauh/backup/own/run", "200"},
		{"joe", "POST /sauh/backup/other/run", "(/storage/local, Datastore.Allocate)"},
		{"joe", "POST /sauh/nodes/n1/backup/extract volume=nas:backup/x", "403"},
		{"ann", "POST /sauh/backup/own/run", "(/, Sys.Modify)"},
		{"ann", "GET /nodes/n1/vzdump/defaults?storage=nas", "200"},
		{"ann", "GET /nodes/n1/vzdump/defaults", "(/storage/local, "},
		{"ann", run + "storage=nas", "200"},
		{"ann", run + "mode=stop", "(/storage/local, Datastore.AllocateSpace)"},
		{"ann", run + "storage=nas&prune-backups=keep-last=1", "(/storage/nas, Datastore.Allocate)"},
		{"ann", run + "storage=nas&ionice=0", "(/, Sys.Modify)"},
		{"ann", run + "storage=nas&stop=1", "(/nodes/n1, Sys.Modify)"},
		{"ann", run + "storage=nas&job-id=own", "only root@pam"},
	} {
		n.Put(backupjobs.JobsKey, stored)
		r := doRequest(t, srv, c[1], as(c[0]))
		if !strings.Contains(r.status, c[2]) || c[2] != "200" && n.Get(backupjobs.JobsKey) != stored {
			t.Errorf("%s as %s: got %s, want %s", c[1], c[0], r.status, c[2])
		}
	}
}
