// Package migration migrates guests between nodes, live or offline, with or without their disks. [Source] and [Target]
// run the checks, tasks and peer requests around the protocol that package qemumigrate implements.
package migration
