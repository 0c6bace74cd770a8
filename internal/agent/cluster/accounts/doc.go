// Package accounts stores users, tokens, roles and permissions in the cluster configuration, and caches the parsed
// result for the API. It also records which sessions have ended; see [Sessions].
package accounts
