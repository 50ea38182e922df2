-- The keyspace `orders` as a table of Flink SQL:
--   sql-client.sh --init orders.sql

-- Flink remembers the row of each key, and retracts that instead of what an envelope has in `before`.
SET 'table.exec.source.cdc-events-duplicate' = 'true';

CREATE TABLE orders (
  -- Starling's key, from the record's key {"key": KEY}. An erasure has no other field.
  record_key STRING,
  -- Fields of the value. None may be NOT NULL.
  id STRING,
  customer STRING,
  total INT,
  PRIMARY KEY (record_key) NOT ENFORCED
) WITH (
  'connector' = 'kafka',
  'topic' = 'orders.debezium',
  'properties.bootstrap.servers' = '127.0.0.1:9092',
  'scan.startup.mode' = 'earliest-offset',
  'key.format' = 'json',
  'key.fields' = 'record_key',
  'key.fields-prefix' = 'record_',
  'value.format' = 'debezium-json',
  'value.fields-include' = 'EXCEPT_KEY'
);
