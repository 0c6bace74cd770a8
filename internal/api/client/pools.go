package client

import (
	"context"
	"net/url"
	"strings"

	"sauh.dev/sauh/internal/core/quota"
)

// SetQuota changes the given limits of a pool. The values are those of quota.Limits.Set.
func (c *Client) SetQuota(ctx context.Context, pool string, limits map[quota.Resource]string) error {
	return c.put(ctx, "/sauh/pools/quota", withLimits(values("poolid", pool), limits), nil)
}

func withLimits(v url.Values, limits map[quota.Resource]string) url.Values {
	for r, text := range limits {
		v.Set(string(r), text)
	}
	return v
}

// PoolSetup gives users a pool with storages, a network and limits.
type PoolSetup struct {
	Pool string
	// Users are users and @groups. With Each, every user gets a separate pool inside Pool.
	Users    []string
	Each     bool
	Storages []string
	// At most one of Network, NewNetwork and Bridge is set.
	Network, NewNetwork, Bridge string
	Limits                      map[quota.Resource]string
}

// SetUpPool creates what is missing of s, and returns the pools that the users work in.
func (c *Client) SetUpPool(ctx context.Context, s PoolSetup) (pools []string, err error) {
	v := values("poolid", s.Pool, "users", strings.Join(s.Users, ","), "each", boolParam(s.Each),
		"storage", strings.Join(s.Storages, ","), "network", s.Network, "new-network", s.NewNetwork, "bridge", s.Bridge)
	return pools, c.post(ctx, "/sauh/pools/setup", withLimits(v, s.Limits), &pools)
}

// TearDownPool undoes SetUpPool.
func (c *Client) TearDownPool(ctx context.Context, pool string) error {
	return c.del(ctx, "/sauh/pools/setup", values("poolid", pool), nil)
}
