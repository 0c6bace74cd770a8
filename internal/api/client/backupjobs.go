package client

import (
	"context"
	"net/url"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

// backupForm encodes parameters that are in the form that package vzdump reads.
func backupForm(params map[string]string) url.Values {
	form := url.Values{}
	for key, value := range params {
		if form.Set(key, value); key == vzdump.ExcludePath {
			form[key] = strings.Split(value, "\n")
		}
	}
	return form
}

func backupJobPath(id string) string { return "/cluster/backup/" + esc(id) }

// BackupJobs lists the backup jobs with the fields of the API.
func (c *Client) BackupJobs(ctx context.Context) (jobs []map[string]any, err error) {
	return jobs, c.get(ctx, "/cluster/backup", nil, &jobs)
}

// BackupJob returns one of [Client.BackupJobs].
func (c *Client) BackupJob(ctx context.Context, id string) (job map[string]any, err error) {
	return job, c.get(ctx, backupJobPath(id), nil, &job)
}

// CreateBackupJob adds a job. params includes its ID.
func (c *Client) CreateBackupJob(ctx context.Context, params map[string]string) error {
	return c.post(ctx, "/cluster/backup", backupForm(params), nil)
}

// SetBackupJob sets and removes settings of a job.
func (c *Client) SetBackupJob(ctx context.Context, id string, params map[string]string, remove []string) error {
	form := backupForm(params)
	if len(remove) > 0 {
		form.Set("delete", strings.Join(remove, ","))
	}
	return c.put(ctx, backupJobPath(id), form, nil)
}

// RemoveBackupJob deletes a job, and none of its backups.
func (c *Client) RemoveBackupJob(ctx context.Context, id string) error {
	return c.del(ctx, backupJobPath(id), nil, nil)
}

// RunBackupJob starts a job now; see api.BackupJobs.
func (c *Client) RunBackupJob(ctx context.Context, id string) (tasks []api.BackupJobTask, err error) {
	return tasks, c.post(ctx, "/sauh/backup/"+esc(id)+"/run", nil, &tasks)
}

// UncoveredGuest is a guest that no backup job covers.
type UncoveredGuest struct {
	VMID model.VMID `json:"vmid"`
	Type string     `json:"type"`
	Name string     `json:"name,omitempty"`
}

// UncoveredGuests lists the guests that no enabled job backs up.
func (c *Client) UncoveredGuests(ctx context.Context) (guests []UncoveredGuest, err error) {
	return guests, c.get(ctx, "/cluster/backup-info/not-backed-up", nil, &guests)
}

// OmittedVolume is a disk or a mount point that the backups of its guest do not contain.
type OmittedVolume struct {
	VMID                model.VMID
	Key, Volume, Reason string
}

// OmittedVolumes lists the disks and mount points that a job omits from the backups of its guests.
func (c *Client) OmittedVolumes(ctx context.Context, job string) (omitted []OmittedVolume, err error) {
	var tree struct {
		Children []struct {
			ID       model.VMID
			Children []struct {
				ID, Name, Reason string
				Included         int
			}
		}
	}
	err = c.get(ctx, backupJobPath(job)+"/included_volumes", nil, &tree)
	for _, g := range tree.Children {
		for _, v := range g.Children {
			if _, key, _ := strings.Cut(v.ID, ":"); v.Included == 0 {
				omitted = append(omitted, OmittedVolume{VMID: g.ID, Key: key, Volume: v.Name, Reason: v.Reason})
			}
		}
	}
	return omitted, err
}

// ExtractClusterBackup returns the file in a backup of the cluster's configuration.
func (c *Client) ExtractClusterBackup(ctx context.Context, node, volume string) (b api.ConfigBackup, err error) {
	return b, c.post(ctx, "/sauh/nodes/"+esc(node)+"/backup/extract", values("volume", volume), &b)
}
