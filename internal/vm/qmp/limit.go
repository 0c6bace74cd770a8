package qmp

// defaultMirrorBuffer is how much a mirror job copies before it first waits for its speed limit.
const defaultMirrorBuffer = 16 << 20

// LimitMirror adds a limit in bytes per second to the arguments of blockdev-mirror, and returns them. 0 is no limit.
func LimitMirror(args map[string]any, bandwidth int64) map[string]any {
	if bandwidth > 0 {
		args["speed"] = bandwidth
		args["buf-size"] = min(max(bandwidth/4, 64<<10), defaultMirrorBuffer) // or a low limit would hold only on average
	}
	return args
}
