// Package task serves the endpoints that list, follow and cancel tasks, and the cluster log derived from them.
package task
