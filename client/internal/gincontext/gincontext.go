// Package gincontext finds the request behind a *gin.Context, without importing Gin. Most Gin
// handlers pass c itself as their context, which by default hides the values of its request.
package gincontext

import (
	"context"
	"net/http"
	"reflect"
)

// selfKey is gin.ContextKey, for which a *gin.Context returns itself.
const selfKey = "_gin-gonic/gin/contextkey"

// MountedKey is where package kvgin stores the middleware's context in c. The request loses that
// context if a later handler replaces it with one that derives from c.
const MountedKey = "_kvonce/context"

// ginContext is the part of *gin.Context that can be named without Gin's types.
type ginContext interface {
	context.Context
	HandlerName() string
	IsAborted() bool
}

// Value returns ctx.Value(key). If that is nil and ctx derives from a *gin.Context, it returns the
// value from the context of Gin's request. It does not look through c.Copy(), which goroutines keep
// after their handler has returned. To hide a value, store a typed nil.
func Value(ctx context.Context, key any) any { return lookUp(ctx, key, false) }

// ValueThroughCopy is like [Value], but also looks through c.Copy().
func ValueThroughCopy(ctx context.Context, key any) any { return lookUp(ctx, key, true) }

func lookUp(ctx context.Context, key any, throughCopy bool) any {
	if value := ctx.Value(key); value != nil {
		return value
	}
	c := find(ctx)
	if c != nil && !throughCopy && isCopy(c) {
		return nil
	}
	if request := requestOf(ctx, c); request != nil {
		if value := request.Context().Value(key); value != nil {
			return value
		}
	}
	if mounted, ok := ctx.Value(MountedKey).(context.Context); ok {
		return mounted.Value(key)
	}
	return nil
}

// find returns the *gin.Context from which ctx derives, or nil. Before Gin 1.8, only c itself is found.
func find(ctx context.Context) ginContext {
	c, ok := ctx.Value(selfKey).(ginContext)
	if !ok {
		c, _ = ctx.(ginContext)
	}
	return c
}

// isCopy relies on Copy, which removes the handlers and aborts the chain so that Next does nothing.
func isCopy(c ginContext) bool { return c.HandlerName() == "" && c.IsAborted() }

func requestOf(ctx context.Context, c ginContext) *http.Request {
	request, ok := ctx.Value(0).(*http.Request) // Gin 1.10 gave this key a type of its own.
	if !ok && c != nil {
		request, _ = reflect.Indirect(reflect.ValueOf(c)).FieldByName("Request").Interface().(*http.Request)
	}
	return request
}

// Detach is like [context.WithoutCancel], but the result stays valid when Gin reuses the
// *gin.Context behind ctx for another request, because it takes its values from a copy.
func Detach(ctx context.Context) context.Context {
	c := find(ctx)
	if c == nil {
		return context.WithoutCancel(ctx)
	}
	copied := reflect.ValueOf(c).MethodByName("Copy").Call(nil)[0].Interface().(context.Context)
	if ctx == c {
		return context.WithoutCancel(copied)
	}
	return context.WithoutCancel(overlay{ctx, copied})
}

// overlay keeps the values that were added to a *gin.Context's descendants, which cannot be copied.
type overlay struct {
	context.Context
	copied context.Context
}

func (o overlay) Value(key any) any {
	if value := o.copied.Value(key); value != nil {
		return value
	}
	return o.Context.Value(key)
}
