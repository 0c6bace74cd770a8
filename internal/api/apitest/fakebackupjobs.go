package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
)

type backupJobsRole struct{ f *Fake }

func (r backupJobsRole) WithBackupDefaults(params map[string]string) (map[string]string, error) {
	inv, _ := r.BackupInventory() // it never fails
	return inv.WithDefaults(params)
}

// BackupJobs implements api.BackupJobs. The job "failing" has failed, and no other job has run.
func (r backupJobsRole) BackupJobs() (jobs []api.BackupJob, err error) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	file, err := vzdump.ParseJobs(r.f.BackupJobs)
	for _, j := range file.Jobs() {
		row := api.BackupJob{Job: j}
		if j.Enabled {
			row.NextRun = Start + 3600
		}
		if j.ID == "failing" {
			row.LastRun, row.LastSuccess, row.LastStatus = Start, Start-86400,
				"node n2: guest 101: no space left on device"
		}
		jobs = append(jobs, row)
	}
	return jobs, err
}

// BackupInventory implements api.BackupJobs. The storages "local" and "nas" take backups, and the pool "web" has guest
// 100.
func (r backupJobsRole) BackupInventory() (vzdump.Inventory, error) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	inv := vzdump.Inventory{
		Nodes: []string{"n1", "n2", "n3"}, Guests: map[model.VMID]vzdump.Guest{},
		Pools: map[string][]model.VMID{"web": {100}},
		Storages: map[string]vzdump.Storage{
			"local": {Backups: true}, "nas": {Backups: true, Retention: "keep-last=3"},
			"tank": {},
		},
	}
	for _, g := range r.f.Guests {
		text := "name: " + g.Name + "\nscsi0: tank:vm-" + g.VMID.String() + "-disk-0\nscsi1: tank:scratch,backup=0\n"
		if g.Kind() == model.CT {
			text = "hostname: " + g.Name + "\nrootfs: tank:vm-" + g.VMID.String() + "-disk-0\n"
		}
		conf, err := pveconf.ParseKind(g.Kind(), []byte(text))
		if err != nil {
			conf = pveconf.NewGuest(g.Kind())
		}
		inv.Guests[g.VMID] = vzdump.Guest{ID: g.VMID, Node: g.Node, Config: conf}
	}
	return inv, nil
}

func (r backupJobsRole) EditBackupJobs(_ context.Context, change func(*vzdump.JobFile) error) error {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	file, err := vzdump.ParseJobs(r.f.BackupJobs)
	if err == nil {
		err = change(&file)
	}
	if err == nil {
		r.f.BackupJobs = file.Bytes()
	}
	return err
}

// RunBackupJob implements api.BackupJobs. Node n2 does not run the job "failing".
func (r backupJobsRole) RunBackupJob(ctx context.Context, id string) ([]api.BackupJobTask, error) {
	tasks := []api.BackupJobTask{{Node: "n1", UPID: r.f.task(ctx, "vzdump", 100, false)}}
	if id == "failing" {
		tasks = append(tasks, api.BackupJobTask{Node: "n2", Error: "the node is offline, and did not back up guest 101"})
	}
	return tasks, r.f.call("BackupJobs.RunBackupJob", "%s", id)
}

func (r backupJobsRole) ExtractClusterBackup(_ context.Context, volume string) (api.ConfigBackup, error) {
	return api.ConfigBackup{Filename: "cluster.dump", Data: []byte("configuration\n")},
		r.f.call("BackupJobs.ExtractClusterBackup", "%s", volume)
}
