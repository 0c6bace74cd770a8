package api

import "sauh.dev/sauh/internal/core/quota"

// Quotas reports what pools use. Their limits are in [Access.Book].
type Quotas interface {
	// PoolUsage returns the usage of each pool, including the pools inside it and the operations in progress.
	PoolUsage(pools []string) map[string]quota.Usage
}
