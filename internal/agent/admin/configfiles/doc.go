// Package configfiles validates and applies changes that are written to the configuration as files. Each file gets the
// checks of the API call that would make the same change.
package configfiles
