export default {
  cacheDir: "cache",
  test: { globals: true, globalSetup: "./test/setup.ts", testTimeout: 400_000 },
};
