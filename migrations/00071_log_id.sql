-- +goose Up

-- The functions of release 1.5.0 differ from those of 1.4.0, whose brokers this version keeps out.
