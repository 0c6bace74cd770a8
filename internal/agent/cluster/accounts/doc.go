// Package accounts stores users, tokens, roles and permissions in the cluster configuration, and caches the parsed
// result for the API.
package accounts
