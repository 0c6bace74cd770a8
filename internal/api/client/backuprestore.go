package client

import (
	"context"
	"maps"
	"net/url"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// RestoreBackup starts the restore of a guest on a node.
func (c *Client) RestoreBackup(ctx context.Context, node string, r api.GuestRestoreRequest) (upid string, err error) {
	v := url.Values{}
	for key, value := range r.Params {
		v.Set(key, value)
	}
	maps.Copy(v, values("vmid", r.VMID.String(), "storage", r.Storage, "pool", r.Pool))
	for name, on := range map[string]bool{
		"force": r.Force, "unique": r.Unique, "start": r.Start, "ha-managed": r.HAManaged,
		"restore":              r.Kind == model.CT,
		"ignore-unpack-errors": r.Container != nil && r.Container.IgnoreUnpackErrors, "guest-only": r.GuestOnly,
	} {
		if on {
			v.Set(name, "1")
		}
	}
	if r.Bandwidth.KiB != 0 {
		v.Set("bwlimit", strconv.FormatInt(max(r.Bandwidth.KiB, 0), 10))
	}
	if r.Kind == model.CT {
		v.Set("ostemplate", r.Archive)
	} else {
		v.Set("archive", r.Archive)
	}
	return upid, c.post(ctx, "/nodes/"+esc(node)+"/"+r.Kind.Type(), v, &upid)
}

// VerifyBackup starts the check of a backup on a node.
func (c *Client) VerifyBackup(ctx context.Context, node string, r api.VerifyRequest) (upid string, err error) {
	v := values("volume", r.Volume, "target-storage", r.Storage)
	if r.Boot {
		v.Set("boot", "1")
	}
	if r.Timeout != 0 {
		v.Set("timeout", strconv.Itoa(int(r.Timeout.Seconds())))
	}
	storage, _, _ := strings.Cut(r.Volume, ":")
	return upid, c.post(ctx, "/sauh/nodes/"+esc(node)+"/storage/"+esc(storage)+"/verify", v, &upid)
}
