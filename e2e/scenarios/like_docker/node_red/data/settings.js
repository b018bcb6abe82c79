module.exports = { httpStatic: "/public" };
