package rest

import "context"

// Before makes a route run check after its parameters were validated. An error of check refuses the request.
func Before(rt Route, check func(context.Context, *Call) error) Route {
	next := rt.do
	rt.do = func(ctx context.Context, c *Call) (any, error) {
		if err := check(ctx, c); err != nil {
			return nil, err
		}
		return next(ctx, c)
	}
	return rt
}
