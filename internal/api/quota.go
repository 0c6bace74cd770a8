package api

import "sauh.dev/sauh/internal/core/quota"

// Quotas reports the resource usage of pools. Their limits are in [Access.AccessDB].
type Quotas interface {
	// PoolUsage returns the usage of each pool, including the pools inside it and the operations in progress.
	PoolUsage(pools []string) map[string]quota.Usage
}
