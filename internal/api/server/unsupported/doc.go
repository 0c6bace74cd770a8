// Package unsupported answers reads of Proxmox VE features that Sauh does not have, such as SDN controllers and
// metric servers. Many clients read these before anything else, so they get an empty list or "does not exist".
// Requests to create such objects have no route and fail with status 501.
package unsupported
