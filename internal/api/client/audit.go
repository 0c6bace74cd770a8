package client

import (
	"context"
	"strconv"

	"sauh.dev/sauh/internal/core/audit"
)

// Audit returns the entries of the cluster's audit trail that the caller may see, newest first.
func (c *Client) Audit(ctx context.Context, q audit.Query) (entries []audit.Entry, err error) {
	v := values("user", q.User, "limit", strconv.Itoa(q.Limit))
	for name, n := range map[string]int64{"vmid": int64(q.VMID), "since": q.Since, "until": q.Until} {
		if n != 0 {
			v.Set(name, strconv.FormatInt(n, 10))
		}
	}
	return entries, c.get(ctx, "/sauh/audit", v, &entries)
}

// SupportBundle collects the status, configuration and logs of all nodes, without secrets.
func (c *Client) SupportBundle(ctx context.Context) (b audit.Bundle, err error) {
	return b, c.post(ctx, "/sauh/support-bundle", nil, &b)
}
