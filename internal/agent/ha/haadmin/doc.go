// Package haadmin implements the HA part of the API: resources, rules, fence devices, options, node requests and
// status. It edits the configuration; package hacontrol acts on it.
package haadmin
