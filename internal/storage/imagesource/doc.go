// Package imagesource reads image sources and downloads their images. It needs no agent (Sauh's per-node service) and
// no storage:
//
//	c := imagesource.Client{Dir: dir}
//	image, err := c.Find(ctx, catalog.Builtin(), "ubuntu:24.04", catalog.VM) // catalog.Image
//	image, err = c.Resolve(ctx, image)                                       // sets image.Checksum
//	err = c.Save(ctx, image, path)                                           // decompressed, in image.Format
//
// Invariant: nothing is returned from an index whose signature is wrong, or from a file whose checksum is wrong.
package imagesource
