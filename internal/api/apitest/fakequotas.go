package apitest

import "sauh.dev/sauh/internal/core/quota"

// PoolUsage implements api.Quotas. The fake counts only the members of a pool.
func (a accessRole) PoolUsage(pools []string) map[string]quota.Usage {
	out := map[string]quota.Usage{}
	book, err := a.Book()
	for _, name := range pools {
		if err == nil && book.Pools[name] != nil {
			out[name] = quota.Usage{Guests: int64(len(book.Pools[name].Guests))}
		}
	}
	return out
}
