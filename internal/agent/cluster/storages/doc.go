// Package storages manages storage.cfg and opens this node's storage drivers. [Service] adds, changes and removes
// storages and manages their volumes; a [Set] is the configuration at one revision; [Files] uploads and downloads
// images.
package storages
