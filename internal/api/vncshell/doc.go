// Package vncshell is an RFB (VNC, RFC 6143) server whose display is a text terminal. It emulates an xterm, draws the
// character cells that changed, and turns key events into terminal input.
//
// It starts after authentication, which package console performs, and knows neither WebSockets nor users. There is no
// mouse input, clipboard or scrollback. Invariant: neither the client nor the program on the terminal can make a
// session use more memory than its display size requires.
//
// Start reading with [Serve].
package vncshell
