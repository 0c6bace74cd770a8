// Package render has the filters and value formats that several handler packages share, so that their responses agree.
package render
