// Package adopt takes over a PostgreSQL server that Matriarch did not create, whether it is running or stopped. It also
// releases a managed server, so that the server runs without Matriarch.
package adopt
