// Package output formats text for the command line: tables, colors, progress lines, JSON and YAML.
//
// It knows nothing about commands or the API client. Tables and progress lines escape control characters, because
// their text can come from other users. Start reading at [Table] and [Encode].
package output
