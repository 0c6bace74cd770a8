package client

import (
	"context"
	"maps"
	"net/http"
	"net/url"

	"sauh.dev/sauh/internal/api"
)

// Realms lists the realms.
func (c *Client) Realms(ctx context.Context) (list []api.Realm, err error) {
	return list, c.get(ctx, "/access/domains", nil, &list)
}

// AddRealm creates a realm. settings are parameters of Proxmox VE's API; the type is openid unless they have one.
func (c *Client) AddRealm(ctx context.Context, name string, settings url.Values) error {
	v := url.Values{"realm": {name}, "type": {"openid"}}
	maps.Copy(v, settings)
	return c.post(ctx, "/access/domains", v, nil)
}

// SetRealm changes settings of a realm.
func (c *Client) SetRealm(ctx context.Context, name string, settings url.Values) error {
	return c.put(ctx, "/access/domains/"+esc(name), settings, nil)
}

// RemoveRealm deletes a realm.
func (c *Client) RemoveRealm(ctx context.Context, name string) error {
	return c.del(ctx, "/access/domains/"+esc(name), nil, nil)
}

// SyncRealm starts the task that copies a directory's users and groups.
func (c *Client) SyncRealm(ctx context.Context, name string, options url.Values) (upid string, err error) {
	return upid, c.post(ctx, "/access/domains/"+esc(name)+"/sync", options, &upid)
}

const syncJobs = "/cluster/jobs/realm-sync"

// SyncJobs lists the scheduled syncs of realms.
func (c *Client) SyncJobs(ctx context.Context) (list []api.RealmSyncJob, err error) {
	return list, c.get(ctx, syncJobs, nil, &list)
}

// SyncJob returns one sync job.
func (c *Client) SyncJob(ctx context.Context, id string) (job api.RealmSyncJob, err error) {
	return job, c.get(ctx, syncJobs+"/"+esc(id), nil, &job)
}

// AddSyncJob schedules the sync of a realm.
func (c *Client) AddSyncJob(ctx context.Context, id string, settings url.Values) error {
	return c.post(ctx, syncJobs+"/"+esc(id), settings, nil)
}

// SetSyncJob changes a sync job. settings must have its schedule.
func (c *Client) SetSyncJob(ctx context.Context, id string, settings url.Values) error {
	return c.put(ctx, syncJobs+"/"+esc(id), settings, nil)
}

// RemoveSyncJob deletes a sync job.
func (c *Client) RemoveSyncJob(ctx context.Context, id string) error {
	return c.del(ctx, syncJobs+"/"+esc(id), nil, nil)
}

// OpenIDAddress returns a realm's login URL, which redirects the browser to redirectURL with a code and a state.
func (c *Client) OpenIDAddress(ctx context.Context, realm, redirectURL string) (address string, err error) {
	return address, c.post(ctx, "/access/openid/auth-url", values("realm", realm, "redirect-url", redirectURL),
		&address)
}

// OpenIDLogin exchanges the code and state for an authentication header that is valid for two hours.
func (c *Client) OpenIDLogin(
	ctx context.Context, code, state, redirectURL string,
) (user string, header http.Header, err error) {
	var result struct {
		User string `json:"username"`
		ticket
	}
	err = c.post(ctx, "/access/openid/login", values("code", code, "state", state, "redirect-url", redirectURL),
		&result)
	return result.User, result.header(), err
}
