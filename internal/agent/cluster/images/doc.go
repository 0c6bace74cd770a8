// Package images keeps verified copies of the catalog's images on the cluster's storages.
//
// Invariant: the name of a copy contains its checksum, and a copy gets that name only when it is complete and verified.
// No copy is ever replaced, so a volume ID always stands for the same content. Start reading with [Catalog].
package images
