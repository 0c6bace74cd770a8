// Package guest serves the endpoints that create, configure, control and migrate guests. The permission checks that
// depend on parameter values are in permissions.go.
package guest
