// Package stock follows the README as a new user does, in minimal Debian root file systems that have only git, make and
// sudo. The roots share the host's kernel and network. The tests need root, mmdebstrap and the build tag lab.
package stock
