// Package storage serves the endpoints for storage definitions, volumes, file uploads and replication jobs.
package storage
