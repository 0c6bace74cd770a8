package client

// Local reports whether the client uses the Unix socket of this machine's agent (the per-node daemon).
func (c *Client) Local() bool { return c.base == "http://localhost" }
